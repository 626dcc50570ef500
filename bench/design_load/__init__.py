"""Runs each kind of process at its share of the design load."""
