"""Commands for counters and likes."""
