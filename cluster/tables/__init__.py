"""Reads CSV and JSON files as spreadsheets and scripts save them."""
