"""Commands that run, check, size, back up and restore agents."""
