"""Queues writes, and delivers them in the background."""
