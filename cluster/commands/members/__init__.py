"""Commands for profiles, merges, groups and tiers."""
