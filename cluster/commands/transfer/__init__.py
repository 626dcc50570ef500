"""Imports scores into a board and exports them, through the HTTP API."""
