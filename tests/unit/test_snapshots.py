"""Snapshots that new agents read: which one is offered."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import cast

from agent.gossip.peers import Peers
from agent.gossip.snapshots import KEPT_S, READING_S, SnapshotServer, _Snapshot


async def test_an_old_snapshot_is_offered_while_another_agent_reads_it(tmp_path: Path) -> None:
    """A newer one would take its place, and the reader would begin again."""
    server = SnapshotServer(cast("Peers", None), tmp_path / "tallyring.db", lambda: 0, 0)
    now = asyncio.get_running_loop().time()
    made = _Snapshot(b"id", tmp_path / "snapshot", 1, made_s=now - KEPT_S - 1, read_s=now)
    server._snapshot = made
    assert server._current(b"") is made
    made.read_s = now - READING_S - 1
    assert server._current(b"") is None
    assert server._current(b"id") is made
