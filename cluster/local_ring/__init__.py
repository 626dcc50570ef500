"""Local ring: agent processes on this machine, with simulated network partitions."""
