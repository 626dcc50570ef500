"""The simulated game of `tallyring try`. Start reading at `game.py`."""
