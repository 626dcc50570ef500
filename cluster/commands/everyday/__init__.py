"""The everyday commands: `try`, `status`, and writes and reads of scores."""
