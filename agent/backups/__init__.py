"""Writes scheduled and continuous backups to S3 or a folder, and restores them.

Each shard uploads its own full copy without coordination. A backup exists once every shard of a
region has written its manifest for the same scheduled time. Continuous backups add the commits
between full copies (shipper.py). Worker processes upload both, so a slow store does not block
writes. Making a consistent copy of the database is left to agent/store/backup.py.

Start with catalog.py, which names the stored objects, then read schedule.py.
"""
