"""Actions that define, preview and describe boards."""
