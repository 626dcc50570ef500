"""Every command that answers does so in a fraction of a second: it loads no slow module."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.local_ring.ring import SHARDS
from tests.integration.fixtures.regions_rig import at, path, three_regions
from tests.unit.loaded_modules import OF_FILES, SLOW, commands_of, loaded_by
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(SHARDS > 1, reason="its command lines are those for one shard")

LONG_RUNNING = {
    "agent",
    "board export",
    "board import",
    "counters import",
    "demo",
    "try",
}
LONG_RUNNING |= {"profile export", "profile import", "reader", "backups verify", "board rewind"}
DAY = "day:2026-11-30"
FINAL = path("boards", "laps", "windows", DAY, "final")


async def loads(*commands: list[str], refused: bool = False) -> set[str]:
    """The slow modules that these commands load; the links to the agents work meanwhile."""
    return await asyncio.to_thread(loaded_by, *commands, refused=refused) & SLOW


async def test_every_command_that_answers_loads_no_slow_module(tmp_path: Path) -> None:
    async with three_regions() as regions:
        a, c = regions.ring["a"], regions.ring["c"]
        url, backup, final = f"--url={a.url}", str(tmp_path / "backup"), str(tmp_path / "final")
        await regions.define("laps", rule="best", results="keep", windows=[{"name": "day"}])
        await regions.write("a", "laps", member="ann", score=5, key="k1", at=at())
        await regions.set_clock(at(hours=13))

        async def certified() -> bool:
            return (await regions.ask("a", "GET", FINAL))[0] == 200

        await eventually(certified)
        by_api = [
            ["board", "define", "wins", "--rule=sum", "--group=clan"],
            ["add", "wins", "ann", "1"],
            ["assign", "wins", "bob", "--group=clan:red"],
            ["board", "define", "xp", "--rule=sum", "--window=day", "--group=l,size=2", "--tier=a"],
            ["tier", "set", "xp", "l", "ann", "a"],
            ["tier", "show", "xp", "l", "ann"],
            ["profile", "set", "ann", "Ann"],
            ["profile", "show", "ann"],
            ["profile", "delete", "ann"],
            ["score", "laps", "ann", "7", "--key=k2", f"--at={at(hours=13)}"],
            ["counter", "matches", "--by=1"],
            ["counters", "set", "matches", "2"],
            ["counters", "get", "matches"],
            ["counters", "list"],
            ["counters", "delete", "matches"],
            ["lookup", "laps", "ann"],
            ["history", "laps", "ann"],
            ["top", "laps"],
            ["rank", "laps", "ann", f"--window={DAY}"],
            ["explain", "laps", "ann"],
            ["final", "show", "laps", DAY],
            ["final", "late", "laps", DAY],
            ["finals"],
            ["approve", "laps", DAY],
            ["jumps", "laps"],
            ["among", "laps", "ann", "bob"],
            ["groups", "wins", "clan"],
            ["certify", "laps", DAY, "--revise", "--dry-run"],
            ["board", "list"],
            ["board", "show", "laps"],
            ["board", "update", "wins", "--ties=shared"],
            ["board", "set-score", "wins", "ann", "3", "--reason=test"],
            ["board", "remove-score", "wins", "ann"],
            ["board", "reset", "wins"],
            ["board", "retire", "laps", "--dry-run"],
            ["board", "create", "old", "--rule", "sum"],
            ["board", "retire", "old"],
            ["board", "delete", "old"],
            ["board", "define", "votes", "--rule=distinct", "--members=items"],
            ["remove-likes", "votes", "eve"],
            ["merge", "eve", "--into=ann"],
            ["ban", "eve"],
            ["bans"],
            ["disqualify", "laps", DAY, "eve"],
            ["disqualifications"],
            ["unban", "eve"],
            ["results", "laps", "ann"],
            ["retract", "laps", "ann", "k2", "--dry-run"],
            ["member", "export", "ann"],
            ["erase", "eve", "--dry-run"],
            ["purge"],
            ["status"],
            ["audit", "--background"],
            ["ring", "status"],
            ["ring", "watch", "--times=1"],
            ["ring", "leave", "--dry-run"],
            ["ring", "remove", "c", "--force", "--dry-run"],
            ["ring", "readdress", "c", c.url, "--dry-run"],
            ["ring", "dismiss", "--dry-run"],
            ["ring", "discount", "wins", "ann", "c", "--dry-run"],
            ["rebuild", "laps"],
        ]
        alone = [["token", "game", "--scope=read"], ["size", "--players=1M"]]
        assert await loads(*alone, *([*each, url] for each in by_api)) == set()
        overruled = ["board", "overruled", "laps", "b", url]  # there is none
        assert await loads(overruled, refused=True) == set()

        secret = f"--secret-file={regions.ring.folder / 'ring.secret'}"
        join = ["ring", "add", "d", f"--seed={a.advertise}", "--region=d", "--ring=local", secret]
        (tiers := tmp_path / "tiers.csv").write_text("member,tier\nann,a\n")
        of_files = [
            ["tier", "import", "xp", "l", str(tiers), url],
            ["tier", "export", "xp", "l", f"--output={tiers}", url],
            ["backup", backup, f"--config={a.config}"],
            ["backups", "list", str(tmp_path)],
            ["archive", "find", "laps", "ann", f"--backups={tmp_path}", url],
            ["ring", "init", f"--config={c.config}"],
            ["ring", "rotate-secret", secret, "--step=add", "--dry-run", url],
            ["final", "show", "laps", DAY, f"--output={final}", url],
            ["final", "verify", final],
            ["tls", "init", "eu", f"--dir={tmp_path / 'tls'}"],
            [*join, f"--config={tmp_path / 'd.toml'}"],
            ["restore", backup, f"--config={c.config}", "--dry-run"],
            ["restore", backup, f"--config={c.config}"],
        ]
        await regions.ring.stop("c")
        assert await loads(*of_files) == OF_FILES
        its_own = ["import", "--quarantine", backup, url]  # which the ring reads by itself
        split = ["ring", "split", f"--config={c.config}"]  # of a ring that has no shards
        unarchived = ["archive", "check", url]
        refresh = ["ring", "refresh", f"--dir={tmp_path}"]  # which has no machine's folder
        rejected = its_own, split, unarchived, refresh, ["check", f"--config={tiers}"]
        assert await loads(*rejected, refused=True) == OF_FILES

        others = *alone, overruled, *rejected
        lines = [" ".join([*each, ""]) for each in (*others, *by_api, *of_files)]
        names = {path.removeprefix("tallyring ") for path, _ in commands_of(main)}
        assert {n for n in names if not any(f"{n} " in line for line in lines)} == LONG_RUNNING
