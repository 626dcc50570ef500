"""Sends requests to agents, with retries and failover between regions.

A *call* is one request and all its attempts, which share a deadline. For each attempt, regions.py
chooses the region, lanes.py waits until fewer attempts than its limit are in flight there, and
exchange.py sends the request on a connection from pool.py. The caller says whether a request is
safe to repeat. All of this serves both clients, because it waits only through a scheduler.

Under load, admission.py delays the calls that do not yet fit into batches, and backlog.py decides
when to reject new ones.

Start with `Transport.answer` in transport.py, which runs that loop.
"""
