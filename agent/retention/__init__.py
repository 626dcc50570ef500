"""Closes and expires windows and idempotency records, lifts expired bans, and erases names.

An expired window is deleted only after every agent has acknowledged its closing. Changes go through
the commit queue, and a later turn retries any that are rejected. Each decision reads the current
state, so a missed wake-up can delay a deletion but never cause one. Erasures store checkpoints, so
a restart does not repeat finished work. expiry.py only decides, so the simulator runs it too.

Start with collector.py, then read due.py and eraser.py.
"""
