"""A read with `after` waits until it includes the client's own write."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from agent.boards import definition_changes as change
from agent.boards.catalog import Catalog
from agent.boards.definition import Definition
from agent.boards.rules.distinct import actor_slot
from agent.boards.windows.spec import WindowSpec
from agent.crdt import hybrid_clock
from agent.crdt.slot import Kind, slot_of_replica
from agent.service import dispatch
from tests.integration.fixtures.api_rig import Answer, Api, merge, now_ms, row_of, running_api
from tests.virtual_time import idle

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[Api]:
    async with running_api(tmp_path) as running:
        await idle()
        yield running


def written_elsewhere(api: Api, before: change.Writes, board: str, score: int) -> Any:
    """What another region writes: a change of boards, and then an entry of `m` on one of them.

    Returns the position of the entry, and what has the agent learn of it all.
    """
    seq = api.queue.state.vv.get(99, 0) + 1
    rows = [row_of(*key, value, seq) for key, value in before]
    catalog: Catalog = api.queue.state.catalog.with_rows(rows)
    found = catalog.board(board)
    assert found.definition is not None
    distinct = found.definition.rule == "distinct"
    window = found.resolve(None, now_ms())
    slot = actor_slot(b"ann") if distinct else slot_of_replica(Kind.UP, 99)
    cell = (1, 0, b"") if distinct else (score, now_ms(), b"")
    rows.append(row_of(found.place(window).space, b"m", slot, cell, seq + 1))
    return f"63-{seq + 1:x}-1", lambda: merge(api, rows, seq=seq + 1)


async def sent_before(api: Api, learn: Any, monkeypatch: pytest.MonkeyPatch, *calls: Any) -> Any:
    """The answers to requests that wait already when the agent learns of a write."""
    monkeypatch.setattr(dispatch, "deadline", deadline := Mock(wraps=dispatch.deadline))
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(api.call(*call)) for call in calls]
        await idle()
        assert deadline.call_count == len(calls)
        assert [task.result() for task in tasks if task.done()] == []
        await learn()
    answers: list[Answer] = [task.result() for task in tasks]
    assert [(answer.status, answer.body) for answer in answers if answer.status != 200] == []
    return [answer.body for answer in answers]


async def test_a_board_that_is_not_known_here_yet(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    define = change.define(
        api.queue.state.catalog, "us-1", "new", Definition(rule="sum"), hybrid_clock.of_ms(now_ms())
    )
    after, learn = written_elsewhere(api, define, "new", 7)
    reads = {"reads": [{"board": "new", "member": "m"}, {"board": "new"}, {"board": "nowhere"}]}
    page, member, among, several = await sent_before(
        api,
        learn,
        monkeypatch,
        ("GET", f"/v1/boards/new/entries?after={after}"),
        ("GET", f"/v1/boards/new/entries/m?after={after}"),
        ("POST", f"/v1/boards/new/among?after={after}", {"members": ["m"]}),
        ("POST", f"/v1/ranks?after={after}", reads),
    )
    assert page["entries"][0]["score"] == member["score"] == among["entries"][0]["score"] == 7
    assert [its.get("score", its.get("total")) for its in several["reads"][:2]] == [7, 1]
    # What is not there although the write is known is said at once.
    assert several["reads"][2]["code"] == "unknown_board"
    async with api.session.get(f"{api.url}/v1/boards/new/live?after={after}") as response:
        assert response.status == 200


async def test_actors_of_a_board_that_is_not_known_here_yet(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    define = change.define(
        api.queue.state.catalog,
        "us-1",
        "liked",
        Definition(rule="distinct"),
        hybrid_clock.of_ms(now_ms()),
    )
    after, learn = written_elsewhere(api, define, "liked", 1)
    actor, actors, explained = await sent_before(
        api,
        learn,
        monkeypatch,
        ("GET", f"/v1/boards/liked/actors/m/ann?after={after}"),
        ("GET", f"/v1/boards/liked/actors/m?after={after}"),
        ("GET", f"/v1/explain/liked/m?after={after}"),
    )
    assert (actor["present"], actors["actors"], explained["score"]) == (True, ["ann"], 1)


@pytest.mark.parametrize("redefined", [False, True])
async def test_a_board_that_is_being_reset(
    api: Api, monkeypatch: pytest.MonkeyPatch, redefined: bool
) -> None:
    """By another region, with a definition of its own or as it was."""
    board = f"reset-{redefined}".lower()
    await api.define(board, rule="sum")
    await api.post(f"/v1/boards/{board}/entries", {"member": "old", "add": 100})
    new = Definition(rule="sum", order="low", windows=(WindowSpec("day"),)) if redefined else None
    reset = change.reset(api.queue.state.catalog, "us-1", board, new, hybrid_clock.of_ms(now_ms()))
    after, learn = written_elsewhere(api, reset, board, 3)
    (page,) = await sent_before(
        api, learn, monkeypatch, ("GET", f"/v1/boards/{board}/entries?after={after}")
    )
    assert [(its["member"], its["score"]) for its in page["entries"]] == [("m", 3)]


async def test_a_board_that_is_reset_after_the_write(api: Api) -> None:
    """Redis may hold the generation before when the write is in it already."""
    await api.define("often", rule="sum")
    for count in range(20):
        written = await api.post("/v1/boards/often/entries", {"member": "m", "add": 1})
        await api.call("POST", "/v1/boards/often/reset")
        path = f"/v1/boards/often/entries?after={written.body['position']}"
        page = await api.get(path)
        assert (page.status, page.body.get("total")) == (200, 0), (count, page)
