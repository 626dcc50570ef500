"""Reads CSV, JSON and workbooks exactly, or rejects them with the cause.

Start with `table.Table`, which parses cells as text, numbers and times. Its `records.Records`
takes the rows from `csv_rows`, `json_rows` or `workbook`, and keeps the columns that `fields` name.
"""
