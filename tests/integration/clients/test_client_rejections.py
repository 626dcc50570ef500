"""Both clients with a rejected member in a write, and with new, misspelled and retired boards."""

from uuid import uuid4

import pytest
import pytest_asyncio
from tallyring import AsyncClient, UnknownBoard

from cluster.local_ring.agent import free_port
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.client_scripts import both_languages, run_steps

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def lagging(tmp_path_factory):
    """The URL of a region that never receives the boards of `api`, as in a network partition."""
    async with running_api(tmp_path_factory.mktemp("lagging")) as other:
        yield other.url


@pytest_asyncio.fixture(loop_scope="module")
async def board(api):
    name = uuid4().hex
    await api.define(name, rule="sum", add={"min": 0, "max": 99})
    return name


def add(board, member, amount=1):
    return {"board": board, "member": member, "add": amount}


async def scores(api, board):
    async with AsyncClient(api.url) as game:
        return {row.member: row.score async for row in game.list_scores(board)}


@both_languages
async def test_rejected_members_do_not_block_the_others(api, board, language):
    erased = uuid4().hex
    async with AsyncClient(api.url) as game:
        await game.erase(erased)
    entries = add(board, "ann"), add(board, erased), add(board, "bob"), add(board, "bob", 100)
    write = "write", *entries, add(board, "cy", 3)
    failure = ["member_erased", erased, "bob", "bob"]
    assert await run_steps(language, [api.url], write, ["retry"]) == [failure, failure]
    assert await scores(api, board) == {"ann": 1, "cy": 3}


@both_languages
async def test_more_rejected_members_than_an_error_lists(api, board, language):
    names = [f"m{number}" for number in range(45)]
    write = "write", *(add(board, name, 100) for name in names), add(board, "ann")
    assert await run_steps(language, [api.url], write) == [["out_of_range", *names]]
    assert await scores(api, board) == {"ann": 1}


@both_languages
async def test_a_write_finds_the_region_that_has_a_new_board(
    api, lagging, board, language, tmp_path
):
    steps = ["write", add(board, "ann")], ["send_later", add(board, "bob")], ["flush", 10]
    results = await run_steps(language, [lagging, api.url], *steps, outbox=tmp_path / "outbox")
    assert results == [False, None, None]
    assert await scores(api, board) == {"ann": 1, "bob": 1}


@both_languages
async def test_a_write_is_queued_while_a_new_boards_region_is_unreachable(
    api, lagging, board, language, tmp_path
):
    outbox, partitioned = tmp_path / "outbox", [lagging, f"http://127.0.0.1:{free_port()}"]
    await api.call("PATCH", f"/v1/boards/{board}", {"key_retention": "1d"})
    ten_minutes_ago = api.services.board_now_ms() - 600_000
    steps = (
        ["write", add(board, "ann") | {"at": ten_minutes_ago}],
        ["send_later", add("counters", board)],
        ["flush", 1.5],
        ["rejected"],
    )
    results = await run_steps(language, partitioned, *steps, outbox=outbox, timeout_s=1)
    assert results == [True, None, "timeout", []]
    async with AsyncClient(lagging) as game:
        assert await game.counter(board) == 1, "it blocks no other entry"
    assert await run_steps(language, [lagging, api.url], ["flush"], outbox=outbox) == [None]
    assert await scores(api, board) == {"ann": 1}


@both_languages
async def test_misspelled_and_retired_boards_fail_visibly(api, lagging, board, language, tmp_path):
    await api.call("DELETE", f"/v1/boards/{board}")
    steps = (
        ["write", add("misspelled", "ann")],
        ["write", add(board, "bob")],
        ["send_later", add("misspelled", "cy") | {"at": api.services.board_now_ms() - 61_000}],
        ["send_later", add(board, "dee")],
        ["flush"],
    )
    assert await run_steps(language, [lagging, api.url], *steps, outbox=tmp_path / "outbox") == [
        ["unknown_board", "ann"],
        ["board_retired", "bob"],
        None,
        None,
        [["cy", "unknown_board"], ["dee", "board_retired"]],
    ]


@both_languages
async def test_without_an_outbox_a_misspelled_board_fails_during_an_outage(api, language):
    urls, write = [api.url, f"http://127.0.0.1:{free_port()}"], ["write", add("misspelled", "ann")]
    for order in (urls, urls[::-1]):
        assert await run_steps(language, order, write, timeout_s=600) == [["unknown_board", "ann"]]


async def test_a_retired_board_is_a_kind_of_unknown_board(api, board):
    await api.call("DELETE", f"/v1/boards/{board}")
    async with AsyncClient(api.url) as game:
        for rank in (False, True):
            with pytest.raises(UnknownBoard) as raised:
                await game.add(board, "ann", rank=rank)
            assert (raised.value.code, raised.value.status) == ("board_retired", 404)
