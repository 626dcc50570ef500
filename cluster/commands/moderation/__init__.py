"""Commands that ban, disqualify, investigate and erase members."""
