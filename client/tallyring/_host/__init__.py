"""Adapts the client to the process that hosts it, which may fork, stall, use gevent or exit.

The client's logic is written once, as coroutines that wait only through a `Scheduler`. On an event
loop such a wait suspends the task (on_loop.py). In a call of the blocking `Client` it blocks the
caller's thread or greenlet (on_thread.py), so the coroutine finishes without an event loop.

process.py has the hooks for forks and exits. background.py runs the client's own event loop and
threads. timer.py keeps a local stall from counting as a region's timeout.

Start with scheduler.py, then scheduling.py. Nothing here depends on the rest of the client.
"""
