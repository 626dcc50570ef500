"""Imported only by the fork server, so that the agents of local rings share these modules."""

import gc

import sqlite_utils  # noqa: F401 -- an agent imports it to create its database

import agent.__main__  # noqa: F401
import cluster.local_ring.agent  # noqa: F401

gc.freeze()  # a collection in a forked agent would copy nearly every memory page
