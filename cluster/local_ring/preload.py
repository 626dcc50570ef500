"""Imported only by the fork server, so that the agents of local rings share these modules."""

import codecs
import gc
from contextlib import suppress
from pathlib import Path

import sqlite_utils  # noqa: F401 -- an agent imports it to create its database

import agent.__main__  # noqa: F401
import cluster.local_ring.agent  # noqa: F401
from agent.config import parse
from agent.errors import ConfigError
from agent.ranks.embedded import server_binary

# Fill the caches that every agent would fill at its start.
for encoding in ("idna", "utf-8-sig"):
    codecs.lookup(encoding)
with suppress(ConfigError):
    server_binary()
with suppress(ConfigError):
    parse({"agent": {"region": "a"}, "ring": {"name": "a", "secret_file": "a"}}, Path(), {})

gc.freeze()  # a collection in a forked agent would copy nearly every memory page
