"""The calculation behind `tallyring size`. Start reading at `estimate.py`."""
