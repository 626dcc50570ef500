"""Replicates with peers over HTTP: schedules exchanges, and frames and authenticates messages.

agent/replica decides what is sent and how it merges; received rows go through the commit queue.
An invalid message is rejected whole. Failure detection affects only scheduling, never safety.
Connection state is kept in memory and belongs to the event loop; large messages are packed and
unpacked on threads.

Start with gossip.py, then read exchange_client.py and exchange_server.py.
"""
