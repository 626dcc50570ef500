"""Scheduled backups in an object store or a folder.

Each shard uploads its own part without coordination (upload.py). A backup exists once every shard
of a region has written its manifest for the same scheduled time (catalog.py). Continuous backups
add the commits between those full copies (shipper.py, chains.py).
"""
