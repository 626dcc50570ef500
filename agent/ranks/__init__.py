"""Reads ranks from the region's Redis, and provides its client, keys and embedded server.

Reads run on the event loop. A window has one script call in flight, and up to 64 reads that arrive
meanwhile share the next. Large reads queue separately from small ones. A read raises `Unavailable`
rather than return rolled-back, foreign or incomplete data. Scores are written by agent/projection.

client.py adds pooling, timeouts and failover to connection.py. It replaces connections after errors
and every 5 seconds, because an address may now lead to another primary. Commands wait for a
connection in places.py. Their timeout excludes that wait and, by countdown.py, a late event loop.

Start with reads.py, then read sorted_sets.py and ranks.lua.
"""
