"""Two regions run a game for two years. With retention set, the second year adds no list files.

Each week has a league, a reviewed day, a tournament that is deleted, an erasure and a backup.
`pytest -s` prints the growth of the files.
"""

import sqlite3
from collections import Counter
from contextlib import closing
from random import Random

import pytest

from agent.crdt.space import decode_space
from agent.entry import rfc3339
from agent.replica.exchange import ChunkLimits
from agent.service.boards.definitions import retire_board
from agent.service.boards.deletion import delete_board
from agent.service.erasures import erase_member
from agent.service.finals.feed import list_finals
from agent.service.finals.standings import show_final
from tests.integration.fixtures.chain_rig import Site
from tests.integration.fixtures.deletion_rig import LEAGUE, two_regions
from tests.integration.fixtures.ring_rig import DAY
from tests.oracles.leagues import ExpectedLeague, Seated
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

WEEKS = 52
RETENTION = {"keep": "2d", "keep_finals": "28d"}


class Game:
    def __init__(self, regions, site):
        self.regions, self.site, self.random = regions, site, Random(112)
        self.league, self.week = ExpectedLeague(LEAGUE), 0
        self.backups = [regions.backups(name, site) for name in regions.agents]

    async def play_week(self):
        regions, cup, now_ms = self.regions, f"cup.{self.week}", self.regions.clock.ms
        players = [f"p{self.week + number}" for number in range(8)]
        scores = dict(zip(players, self.random.sample(range(1, 100), 8), strict=True))
        season = {"name": "season:cup", "start": rfc3339(now_ms), "end": rfc3339(now_ms + DAY)}
        await regions.define(cup, season)
        await regions.play(cup, scores)
        await regions.play("xp", scores, at="ab"[self.week % 2])
        await regions.play("puzzle", scores, at="b")
        regions.clock.ms += 7 * DAY
        self.site.now_ms = regions.clock.ms
        self.week += 1
        for agent in regions.agents.values():
            await eventually(
                lambda agent=agent: agent.certifier.counts.certified, equals=3 * self.week
            )

        page = (await regions.call(show_final, board="xp", window="previous:week")).page
        assert {row.member: row.score for row in page.entries} == scores
        rows = [
            Seated(row.member, row.groups["league"].group.removeprefix("league:"), row.score)
            for row in page.entries
        ]
        assert self.league.seat_problems(rows) == []
        self.league.certify(rows)
        await regions.call(retire_board, board=cup)
        await regions.call(delete_board, board=cup)
        await regions.call(erase_member, "b", member=players[0])

    async def back_up(self):
        for backups in self.backups:
            await backups._turn()
            await backups._upload_erasures()

    async def play_year(self):
        for week in range(WEEKS):
            await self.play_week()
            if week >= WEEKS - 6:  # the backups that are counted must not race with deletions
                await self.regions.wait()
            await self.back_up()
        self.regions.assert_healthy()
        return await self.sizes()

    async def sizes(self):
        agent, folder = self.regions.agents["a"], self.site.folder
        feed = (await self.regions.call(list_finals, limit=1000)).finals
        await agent.async_store.flush()
        sizes = Counter(feed_items=len(feed))
        query = "SELECT s.space, count(*) FROM cells c JOIN spaces s ON s.id = c.space GROUP BY 1"
        with closing(sqlite3.connect(agent.config.agent.data_dir / "tallyring.db")) as db:
            for space, cells in db.execute(query):
                board, _, _, window = decode_space(space)
                sizes[next((each for each in (board, window) if each[0] == "~"), "scores")] += cells
            db.execute("VACUUM INTO ?", [str(copy := folder / f"{self.week}.db")])
        sizes["database_bytes"] = copy.stat().st_size
        (sizes["list_files"],) = self.regions.file_counts()
        sizes["backup_objects"] = sum(path.is_file() for path in (folder / "store").rglob("*"))
        return sizes


@pytest.mark.timeout(600)
async def test_the_second_year_adds_no_lists_scores_or_backups(tmp_path, monkeypatch):
    site = Site(tmp_path / "site", monkeypatch, is_continuous=False)
    async with two_regions(tmp_path, chunks=ChunkLimits(1_000, 2**20)) as regions:
        await regions.define("xp", {"name": "week", **RETENTION}, groups=[LEAGUE])
        await regions.define("puzzle", {"name": "day", **RETENTION}, review="1d")
        await regions.wait()
        game = Game(regions, site)
        first, second = await game.play_year(), await game.play_year()
    growth = {name: second[name] - first[name] for name in first | second}
    print(first, growth)  # noqa: T201
    assert first["list_files"] == 8
    assert first["backup_objects"] > 2 * 8
    assert [growth[name] for name in ("list_files", "scores", "backup_objects")] == [0, 0, 0]
    assert growth["feed_items"] == 3 * WEEKS
    assert growth["database_bytes"] < 2_000 * growth["feed_items"]
