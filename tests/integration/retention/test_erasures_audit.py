"""An erasure in progress is no audit finding, and logs and reports omit erased names."""

import aiohttp
import pytest
import structlog

from agent.boards.definition import Definition, check
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import DamagedCell
from agent.repair.comparer import Difference
from agent.repair.redis_scrubber import ScrubberReport
from agent.replica.board_changes import Define
from agent.replica.collection import DeleteCells
from agent.replica.entries import Write
from agent.replica.exchange import ChunkLimits
from agent.replica.moderation import Erase
from agent.replica.operation import Merged
from agent.replica.received import Merge
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.file_damage import edit
from tests.integration.fixtures.gossip_rig import Options, now_ms, running, same_cells
from tests.integration.repair.test_audit import ASLEEP, audit, file_of
from tests.integration.retention.test_erasures import ERASED, like
from tests.unit.core_agents import CoreAgent
from tests.virtual_time import idle
from tests.waiting import eventually

NAME = ERASED.encode()


async def fill(agent, keys=30):
    await agent.do(Define("likes", check(Definition(rule="distinct"))))
    await agent.do(Define("xp", check(Definition(rule="sum"))))
    entries = [Entry(ERASED, add=1, key=f"k{n}", at=now_ms()) for n in range(keys)]
    await agent.do(Write((BoardEntries("xp", entries, range(len(entries))),)))
    await agent.do(like(ERASED, "x", "y", "z"))
    await agent.do(like("photo", ERASED, "x"))


async def erase_partly(agent):
    """Erase the name and delete every second cell of it."""
    await agent.do(Erase(NAME, bytes(16)))
    erased = agent.queue.state.erased
    rows = await agent.async_store.read(
        lambda snapshot: [row for space in snapshot.spaces() for row in snapshot.rows_in(space)]
    )
    keys = [row.key for row in rows if erased.forbids(row)]
    assert len(keys) > 30
    await agent.do(DeleteCells((*keys[::2], keys[-1])))
    await agent.async_store.flush()


async def findings(agent, peer):
    walk = agent.cell_scrubber.walk(agent.peers.link_of(peer))
    pages = []
    while not walk.done:
        pages.append(await walk.step())
    return [page for page in pages if page]


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_replicated", [True, False])
async def test_an_erasure_in_progress_is_no_difference(tmp_path, monkeypatch, is_replicated):
    options = Options(chunks=ChunkLimits())
    async with (
        running(tmp_path, "eu", options=options) as eu,
        running(tmp_path, "us", [eu.url], options=options) as us,
    ):
        await fill(eu, keys=3_000)
        await idle()
        assert await same_cells(eu, us)
        assert has_read(eu, us)
        assert has_read(us, eu)
        if not is_replicated:
            monkeypatch.setattr(Merge, "apply", lambda *_: Merged(False, 0))
        await erase_partly(eu)
        if is_replicated:
            await idle()
            assert us.queue.state.erased.closed(NAME)
        assert await findings(eu, "us") == await findings(us, "eu") == []
        assert not await eu.cell_scrubber.recount()
        assert us.queue.state.erased.closed(NAME) == is_replicated


def has_read(agent, peer):
    reading = agent.queue.state.cursors.get(peer.queue.state.log)
    return reading is not None and reading.lsn == peer.queue.state.lsn


@pytest.mark.virtual_time
async def test_corrupt_cells_of_an_erased_name_are_reported_without_it(tmp_path):
    async with running(tmp_path, "eu") as eu:
        await fill(eu)
        await eu.do(Erase(NAME, bytes(16)))
        await eu.async_store.flush()
        named = "instr(member, ?1) OR instr(slot, ?1) OR instr(body, ?1)"
        statement = f"UPDATE cells SET minor = minor + 70000 WHERE {named}"
        assert edit(tmp_path / "eu" / "tallyring.db", statement, NAME) > 30
        keys = [pair.key for page in await findings(eu, "") for pair in page.damaged]
        with structlog.testing.capture_logs() as logs:
            await eu.cell_scrubber.cell_repair.repair(keys, decide=True)
        assert len(logs) >= len(keys) > 30
        errors = [str(DamagedCell(key)) for key in keys]
        text = str([logs, errors, eu.peers.alarms, eu.peers.incidents.recent()])
        assert ERASED not in text
        assert NAME.hex() not in text


async def test_an_earlier_audit_report_loses_a_name_when_it_is_erased():
    async with LocalRing(("eu",), settings=ASLEEP) as ring:
        cli = Cli(ring["eu"])
        await cli.says("board", "create", "xp", "--rule=sum")
        assert (await cli.call("add", "xp", ERASED, "5")).exit_code == 0
        damage = "UPDATE cells SET minor = minor + 70000 WHERE member = ?"
        await eventually(lambda: edit(file_of(ring, "eu"), damage, NAME))
        _, report = await audit(ring, "eu", "--repair")
        assert ERASED in str(report)
        assert (await cli.call("erase", ERASED)).exit_code == 0
        async with aiohttp.ClientSession() as http, http.get(ring["eu"].url + "/v1/audit") as got:
            later = await got.json()
        assert later["found"] == report["found"]
        assert ERASED not in str(later)


def test_the_redis_scrubber_reports_no_erased_name():
    agent = CoreAgent("a")
    report = ScrubberReport()
    report.recent.append((("kills", "all"), Difference(NAME, "nothing", "score 5")))
    assert ERASED in report.lines(agent.state.erased)[0]
    agent.must(Erase(NAME, bytes(16)))
    (line,) = report.lines(agent.state.erased)
    assert line.startswith("kills all: ~erased:")
    assert ERASED not in line
