"""`tallyring demo` and `tallyring rebuild`."""
