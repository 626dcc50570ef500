"""Keeps the region's Redis in sync with this agent's log, in one coroutine.

The cursor on the log is stored in Redis, in the *watermark*. Each update is one Lua script that
checks the expected watermark, writes data and advances it. Therefore:

- A failover rolls back data and cursor together, and the agent replays what is missing.
- Two agents cannot interleave updates, whatever their clocks say.
- A delayed duplicate never applies. After an error the projector rereads the watermark.

Commits never wait for Redis, so a caller that needs its own write must wait for the projection.
A rebuild fills a temporary key and swaps it in. After a takeover, old windows are served until they
are refilled. A full Redis still receives removals (log_writer.py). Finding wrong values in Redis is
left to agent/repair.

Start with projector.py, then read follower.py and conditional_writer.py.
"""
