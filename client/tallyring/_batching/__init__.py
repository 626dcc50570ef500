"""Lets concurrent calls share requests."""
