"""Adapts the client to the process that hosts it, which may fork, stall, use gevent or exit.

process.py has the hooks for forks and exits. background.py runs the client's own event loop and
threads. timer.py keeps a local stall from counting as a region's timeout.

Start with process.py. Nothing here depends on the rest of the client.
"""
