"""Each entry's error says whether that entry may have been stored."""

import asyncio
import os
import signal
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import aiohttp
import pytest

from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import EntryError, Indefinite, NotReplicated, Unavailable
from agent.region import importing, writing
from agent.region.counting import WriteOptions
from agent.replica.imports import ImportPlan
from agent.replica.operation import Imported
from agent.scheduling.latency import Latency
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, ask, members, process_at
from tests.waiting import eventually

(LOCAL,), (REMOTE, OTHER) = members(0, 1), members(1, 2)


def rows(member, **fields):
    return [{"member": name, **fields} for name in (LOCAL, member)]


def outcomes(problems):
    return [(each["index"], each["code"], each.get("definite")) for each in problems]


async def test_entries_of_a_stalled_shard_are_definite_only_if_they_were_not_sent():
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 2}}
    async with LocalRing(["eu"], settings=settings) as ring, aiohttp.ClientSession() as session:
        await ring.define([SUM])

        async def refused(path, body):
            status, response = await ask(session, "POST", f"{ring['eu'].url}/v1/{path}", body)
            assert status == 200, response
            return outcomes(response.get("refused", ()))

        def send_batches(member):
            return asyncio.gather(
                refused("boards/b/import/scores", {"entries": rows(member, score=1)}),
                refused("profiles", {"profiles": rows(member, name="Ann")}),
                refused("counters", {LOCAL: 1, member: 1}),
            )

        async def value(name):
            _, counter = await ask(session, "GET", f"{ring['eu'].url}/v1/counters/{name}")
            return counter.get("value")

        async def is_skipped():
            body = {"profiles": rows(OTHER, name="Ann")}
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    return await refused("profiles", body) == [(1, "busy", True)]

        assert await refused("counters", {LOCAL: 1, REMOTE: 0.5}) == [(1, "malformed", True)]
        shard = process_at(ring["eu"].port + 1)
        os.kill(shard, signal.SIGSTOP)
        try:
            assert await send_batches(REMOTE) == [[(1, "busy", False)]] * 3
            # Once its probe has failed, the shard is no longer called.
            await eventually(is_skipped, poll_s=0.1)
            assert await send_batches(OTHER) == [[(1, "busy", True)]] * 3
            entries = {"entries": rows(OTHER, board="b", add=1)}
            assert await refused("entries", entries) == [(1, "busy", True)]
        finally:
            os.kill(shard, signal.SIGCONT)
        await eventually(partial(value, REMOTE), equals=1, poll_s=0.1)
        assert await value(OTHER) == 0


def region_with(submit=None):
    """Shard 0 of 2, with only what routing needs."""
    shards = SimpleNamespace(count=2, own=0, of=lambda member: int(member != LOCAL))
    queue = SimpleNamespace(state=None, submit=submit, latency=Latency())
    counts = SimpleNamespace(refused=0)
    return SimpleNamespace(shards=shards, queue=queue, counts=counts, importing=asyncio.Lock())


async def plan_one_commit(_region, part):
    return ImportPlan(Imported(), [part])


def import_of(*names):
    entries = [Entry(name, score=1) for name in names]
    return importing.ImportRows("b", "all", entries, [*range(len(names))], "", dry_run=False)


async def test_not_replicated_lists_the_entries_of_a_shard_that_did_not_respond(monkeypatch):
    async def count_in(_region, shard, *_):
        raise Indefinite("no response") if shard else NotReplicated("stored", hint="")

    monkeypatch.setattr(writing, "count_in", count_in)
    batch = BoardEntries("b", [Entry(LOCAL, 1), Entry(REMOTE, 1)], range(2))
    options = WriteOptions("application/json", False, True, "", None)
    with pytest.raises(NotReplicated) as raised:
        await writing.write(region_with(), None, [batch], options, ())
    assert [(e.index, e.code, e.definite) for e in raised.value.errors] == [(1, "busy", False)]


@pytest.mark.parametrize("names", [(LOCAL,), (LOCAL, REMOTE)])
async def test_not_replicated_lists_the_entries_that_were_rejected_first(monkeypatch, names):
    async def count_in(*_):
        raise NotReplicated("stored", hint="")

    monkeypatch.setattr(writing, "count_in", count_in)
    batch = BoardEntries("b", [Entry(name, 1) for name in names], range(1, len(names) + 1))
    options = WriteOptions("application/json", True, True, "", None)
    rejected = EntryError(0, "unknown_board", "no such board")
    with pytest.raises(NotReplicated) as raised:
        await writing.write(region_with(), None, [batch], options, [rejected])
    assert raised.value.errors == (rejected,)


@pytest.mark.parametrize("unresponsive", [0, 1])
async def test_write_is_indefinite_if_any_of_its_failed_shards_is(monkeypatch, unresponsive):
    async def count_in(_region, shard, *_):
        if shard == unresponsive:
            raise Indefinite("no response")
        raise Unavailable("busy", "the disk is full")

    monkeypatch.setattr(writing, "count_in", count_in)
    batch = BoardEntries("b", [Entry(LOCAL, 1), Entry(REMOTE, 1)], range(2))
    options = WriteOptions("application/json", False, True, "", None)
    with pytest.raises(Indefinite):
        await writing.write(region_with(), None, [batch], options, ())


async def test_import_is_indefinite_if_any_of_its_failed_shards_is(monkeypatch):
    async def submit(_operation):
        raise Unavailable("busy", "the disk is full")

    async def call(*_):
        raise Indefinite("no response")

    monkeypatch.setattr(importing, "_plan", plan_one_commit)
    monkeypatch.setattr(importing.SHARD_IMPORT, "ask", call)
    with pytest.raises(Indefinite):
        await importing.import_rows(
            region_with(submit), importing.SHARD_IMPORT, import_of(LOCAL, REMOTE)
        )


async def test_import_is_indefinite_if_a_later_commit_is_rejected(monkeypatch):
    receipts = [SimpleNamespace(answer=Imported(), state=None)]

    async def submit(_operation):
        if receipts:
            return receipts.pop()
        raise Unavailable("busy", "the disk is full")

    monkeypatch.setattr(importing, "_plan", plan_one_commit)
    monkeypatch.setattr(importing, "PLAN_ROWS_MAX", 1)
    with pytest.raises(Indefinite):
        await importing.import_rows(
            region_with(submit), importing.SHARD_IMPORT, import_of(LOCAL, LOCAL)
        )
    assert not receipts
