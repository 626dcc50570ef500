"""On 80 columns no name, number or time of any command's output is broken."""

from __future__ import annotations

import time

import pytest
from rich.cells import cell_len

from agent.entry import rfc3339
from cluster.commands.common import terminal
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli

LONG = "a-player-with-a-name-of-40-characters-xy"
KEY = "match-of-2026-12-01-number-000017"
WIDE = "プレイヤー"  # each character takes two columns


async def test_what_commands_print_fits_80_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    async with LocalRing(("frankfurt", "ohio")) as ring:
        line = Cli(ring["frankfurt"])
        windows = [f"--window={name}" for name in ("all", "day", "week", "month", "last:7d")]
        await line.says("board", "define", "matches", "--rule", "sum", *windows)
        await line.says(
            "board", "define", "laps", "--rule", "best", "--keep-results", "--window=day"
        )
        now = rfc3339(time.time_ns() // 10**6)
        for member in (LONG, WIDE, "ann"):
            for key in (KEY, "k2"):
                await line.says("add", "matches", member, 3, "--key", key, "--at", now)
            data = '{"car": "a long name of a car", "track": "the northern loop", "tyres": "soft"}'
            result = ("--data", data, "--key", "lap-17", "--at", now)
            await line.says("score", "laps", member, 61234, *result)
        reason = "a bot: it sends a result each second, also at night; see the ticket of its region"
        await line.says("ban", "eve", "--reason", reason, "--until", "2100-01-01T00:00:00Z")
        monkeypatch.setattr(terminal, "ENDLESS", 80)
        for command in (
            ("top", "matches"),
            ("top", "laps"),
            ("rank", "matches", LONG),
            ("explain", "matches", LONG),
            ("explain", "laps", WIDE),
            ("results", "laps", LONG),
            ("bans",),
            ("bans", "--member", "eve"),
            ("board", "list"),
            ("board", "show", "matches"),
            ("ring", "status"),
            ("status",),
            ("audit", "--background"),
            ("erase", "nobody", "--dry-run"),
        ):
            text = await line.says(*command)
            assert max(map(cell_len, text.splitlines())) <= 80, text
            with monkeypatch.context() as wide:
                wide.setattr(terminal, "ENDLESS", 1_000)
                whole = await line.says(*command)
            for word in (LONG, WIDE, KEY, now, "2100-01-01T00:00:00.000Z", "61234"):
                assert text.count(word) == whole.count(word), f"{word} is broken: {text}"
        refused = await line.fails("top", "nothing")
        assert max(map(len, refused.splitlines())) <= 80
