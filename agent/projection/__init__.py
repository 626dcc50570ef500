"""Projection: keeps the region's Redis in sync with the agent's log."""
