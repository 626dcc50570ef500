"""Actions that read, export and override the final standings of a window."""
