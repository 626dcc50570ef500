"""The demo: replays real input in three regions, partitions one, and checks every score."""
