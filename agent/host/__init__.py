"""What a process needs from its machine: signals, child processes, logs, traces and text files.

Nothing here knows about boards or replication, so any layer may use it, and so may the CLI.
agent/child_process.py belongs here too, but released agents import it by that name in an upgrade.

Start with processes.py, which restarts children, then read stopping.py, which ends each of them.
"""
