"""Stores final standings: one file per list, their folder, the feed and the marks."""
