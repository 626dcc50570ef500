"""The region as one service: routes writes to shards, merges reads and copies policy."""
