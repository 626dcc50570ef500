"""Runs functions in child processes, where they cannot block the agent's event loop or crash it.

Flushes, rewrites, uploads and the certification of large windows all use `Worker`. A function, its
arguments and its result are pickled, except for a `Callback`, which stays in the agent.

Callers may assume:

- Progress is a message or any use of CPU time. A worker that makes none for five minutes is killed,
  which raises the alarm `worker_stalled`. A slow worker has no time limit.
- An error of a declared type is raised unchanged. Any other failure, including a stall, a crash or
  replaced code, is a StoreError. The caller retries.
- After a failure or a cancellation, the process and its forks are killed and reaped. A cancelled
  task waits only a second for that, because a hung mount can keep a process from exiting.
- A worker exits with its agent, unless it is declared to finish its function first.
- It cannot starve: it is in the idle class for a limited time, or while it gets a tenth of a core.

Read runner.py first.
"""
