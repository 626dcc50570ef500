"""Lets concurrent calls share a request. Each gets the result or error that it would get alone.

sender.py combines writes, and batched_ranks.py combines rank reads. Calls for the same top-N page
share one response in shared_pages.py.

Start with batcher.py, which decides when calls are combined.
"""
