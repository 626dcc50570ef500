"""Adapts the client to the process that hosts it."""
