"""One Tallyring agent: the replica of a ring that serves one region.

supervisor.py starts a process for each shard, node.py opens its files and ports, and assembly.py
connects the packages. The other modules here define what all layers share: the configuration,
entries, limits and errors. docs/internals/architecture.md has the layers, and follows one write.
"""
