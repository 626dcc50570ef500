"""Reads CSV and JSON Lines files as spreadsheets and scripts save them."""
