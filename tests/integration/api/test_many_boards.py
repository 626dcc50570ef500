"""Reads of boards by prefix, and warnings about the ring's limits."""

import asyncio
from unittest.mock import Mock

import pytest
import pytest_asyncio

from agent.errors import Unavailable
from agent.ranks.reads import Ranks
from agent.service import member_ranks
from agent.service.admin import capacity
from tests.integration.api.test_api_auth import call, token
from tests.integration.fixtures.api_rig import running_api

pytestmark = pytest.mark.asyncio(loop_scope="module")

BOARDS = ["l.1a", "l.1b", "l.2a", "l.2b", "l.3a", "l.3b"]
RANKS = "/v1/ranks/ann?prefix=l."


async def ok(api, path, method="GET", body=None, who="boss"):
    answer = await call(api, who, method, path, body)
    assert answer.status == 200, answer
    return answer.body


def names(page):
    return [row["board"] for row in page["boards"]]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    folder = tmp_path_factory.mktemp("boards")
    (folder / "tokens").write_text(token("boss", "read write admin") + token("a", "read", "*a"))
    async with running_api(folder, tokens_file="tokens") as api:
        for board in (*BOARDS, "l.retired", "ma"):
            windows = [{"name": "all"}, {"name": "day" if board == "l.3a" else "week"}]
            await ok(api, f"/v1/boards/{board}", "PUT", {"rule": "sum", "windows": windows})
            entries = {"entries": [{"member": "ann", "add": 1}, {"member": "bob", "add": 2}]}
            written = await ok(api, f"/v1/boards/{board}/entries", "POST", entries)
            await ok(api, f"/v1/boards/{board}/entries?after={written['position']}")
        await ok(api, "/v1/boards/l.retired", "DELETE")
        yield api


async def test_pages_contain_only_the_boards_of_the_token(api):
    first = await ok(api, f"{RANKS}&limit=2", who="a")
    last = await ok(api, f"{RANKS}&limit=1&cursor={first['next']}", who="a")
    assert (names(first), names(last), last["next"]) == (["l.1a", "l.2a"], ["l.3a"], None)
    listed = await ok(api, "/v1/boards?prefix=l.&offset=1", who="a")
    assert (names(listed), listed["total"]) == (["l.2a", "l.3a"], 3)


async def test_window_needs_to_exist_on_one_board_of_any_page(api):
    page = await ok(api, f"{RANKS}&window=day&limit=1")
    assert page["boards"] == [{"board": "l.1a", "window": None, "total": 0, "entry": None}]
    assert names(await ok(api, f"{RANKS}&window=day&cursor=l.3a")) == ["l.3b"]
    assert (await call(api, "boss", "GET", f"{RANKS}1&window=day")).code == "unknown_window"


async def test_banned_member_has_no_entry(api):
    ban = await ok(api, "/v1/boards/l.1a/bans/ann", "PUT", {})
    banned, other = (await ok(api, f"{RANKS}1&after={ban['position']}"))["boards"]
    assert (banned["entry"], banned["total"], other["entry"]["rank"]) == (None, 1, 2)


async def test_boards_are_read_concurrently(api, monkeypatch):
    barrier, members = asyncio.Barrier(len(BOARDS)), Ranks.members

    async def together(*arguments, **options):
        await barrier.wait()
        return await members(*arguments, **options)

    monkeypatch.setattr(Ranks, "members", together)
    assert names(await ok(api, RANKS)) == BOARDS


async def test_after_waits_again_only_for_a_board_that_is_rebuilding(api, monkeypatch):
    members, rebuilding = Ranks.members, {"l.2b"}

    def failing_once(ranks, window, *arguments, **options):
        if window.board.name in rebuilding:
            rebuilding.clear()
            raise Unavailable("rebuilding", "the window is being rebuilt")
        return members(ranks, window, *arguments, **options)

    monkeypatch.setattr(Ranks, "members", failing_once)
    monkeypatch.setattr(member_ranks, "shown_after", wait := Mock(wraps=member_ranks.shown_after))
    written = await ok(api, "/v1/boards/l.2b/entries", "POST", {"member": "ann", "add": 5})
    page = await ok(api, f"{RANKS}&after={written['position']}")
    assert page["boards"][3]["entry"]["score"] == 6
    assert [each.args[2] for each in wait.call_args_list] == ["l.2b"]


async def test_unavailable_board_fails_the_page(api, monkeypatch):
    members = Ranks.members

    def failing(ranks, window, *arguments, **options):
        if window.board.name == "l.2b":
            raise Unavailable("busy", "shard 1 did not respond")
        return members(ranks, window, *arguments, **options)

    monkeypatch.setattr(Ranks, "members", failing)
    assert (await call(api, "boss", "GET", RANKS)).code == "busy"


@pytest.mark.parametrize(
    ("path", "field"),
    [
        (f"{RANKS}*", "prefix"),
        ("/v1/boards?prefix=Level", "prefix"),
        (f"{RANKS}&limit=101", "limit"),
        (f"{RANKS}&cursor=100", "cursor"),
        (f"/v1/ranks/{'x' * 257}?prefix=none", "member"),
    ],
)
async def test_error_names_the_field(api, path, field):
    answer = await call(api, "boss", "GET", path)
    assert 400 <= answer.status < 500
    assert answer.body["detail"].startswith(field)


@pytest.mark.parametrize(
    ("kind", "limit"), [("boards", 10), ("bans", 5), ("erasures", 1), ("incarnations", 1)]
)
async def test_ring_warns_from_80_percent_of_a_limit(api, monkeypatch, kind, limit):
    for member in ("ann", "x", "y", "z"):
        await ok(api, f"/v1/boards/l.1a/bans/{member}", "PUT", {})
    await ok(api, "/v1/members/gone", "DELETE")
    monkeypatch.setattr(capacity, f"{kind.upper()}_MAX", limit + 1)
    assert (await ok(api, "/v1/ring"))["warnings"] == []
    monkeypatch.setattr(capacity, f"{kind.upper()}_MAX", limit)
    ring = await ok(api, "/v1/ring")
    (warning,) = ring["warnings"]
    assert kind in warning["what"]
    assert ring["alarms"] == []
