"""Every non-administrative route has a typed method in both clients.

Each client calls its methods and checks their results, while the agent records the routes that it
serves. A new route fails these tests until `call_methods` and test/routes.test.js reach it.
"""

import asyncio
import json
import re
from datetime import UTC, date, datetime
from urllib.request import urlopen

import pytest
from tallyring import AsyncClient, Client, Entry, Malformed, NotRanked, PreviousRank, Profile

from agent.api.http.route import Route
from agent.api.routes import ROUTES
from tests.integration.fixtures.api_finals_rig import CLOSED, DAY, certifying_api, ms
from tests.integration.fixtures.node_rig import needs_node, node
from tests.integration.fixtures.rewards_rig import certified_cup
from tests.unit.client_types import FOLDER

OPERATOR_TAGS = {"ring", "agent", "internal"}
OPERATOR_ROUTES = {
    "GET /v1/boards/{board}/overruled/{agent}/entries",  # recovery from conflicting definitions
    "GET /v1/ring/keys",  # verification of signed exports
}
# These abbreviate one entry. The clients send the entry itself, which the outbox can store.
SHORTHANDS = {
    "POST /v1/counters/{name}",
    "POST /v1/counters",
}
TODAY = "day:2026-12-01"
NOW_MS = ms(CLOSED)
MIDNIGHT = datetime(2026, 12, 2, tzinfo=UTC)


def name_of(route):
    return f"{route.method} {route.path}"


def without_method(served):
    required = {
        name_of(route)
        for route in ROUTES
        if route.scope != "admin" and route.tag.name not in OPERATOR_TAGS
    }
    assert required >= OPERATOR_ROUTES | SHORTHANDS, "an exemption is obsolete"
    return required - OPERATOR_ROUTES - SHORTHANDS - served


@pytest.fixture
async def agent(tmp_path, monkeypatch):
    """The URL of an agent with a certified day, and the routes that it serves from then on."""
    served, authorize = set(), Route.caller

    def recording(route, *arguments):
        served.add(name_of(route))
        return authorize(route, *arguments)

    async with certifying_api(tmp_path) as api:
        await certified_cup(api)
        monkeypatch.setattr(Route, "caller", recording)
        yield api.url, served


def call_methods(game):
    for step in (write_and_rank, likes_and_results, profiles, finals, moderation, boards, leagues):
        step(game)
    counters_and_feeds(game)


def counters_and_feeds(game):
    game.import_scores("counters", {f"page:{n:04}": n for n in range(1100)})
    reset = game.set_counter("page:0007", 0)
    assert (reset.previous, game.delete_counter("page:0008").value) == (7, 0)
    expected = {f"page:{n:04}": 0 if n == 7 else n for n in range(1100) if n != 8}
    assert [*game.list_counters("page:", after=reset)] == [*expected.items()]
    assert game.counters(["page:0009", 5]) == {"page:0009": 9, "5": 0}
    with pytest.raises(Malformed, match="names: expected a list"):
        game.counters("page:")
    game.define("hearts", rule="distinct", members="items", windows=["all", "day"])
    unliked = game.unlike("hearts", 1, 1, after=game.like("hearts", 1, 1, after=""))
    liked = game.like("hearts", 2, 1, after=unliked.position)
    feed = game.lookup("hearts", range(1, 4), actor=1, after=liked)
    assert [(row.score, row.present) for row in feed] == [(0, False), (1, True), (0, False)]
    assert [(row.member, row.score) for row in game.list_scores("hearts")] == [("1", 0), ("2", 1)]
    _, today = game.history("hearts", 2, start=date(2026, 11, 30), end=MIDNIGHT)
    assert (today.window, today.end, today.score) == (TODAY, MIDNIGHT, 1)


def write_and_rank(game):
    game.add("b", "bob", 2, groups={"team": "red"})
    both = game.write(Entry("b", "ann", add=1), Entry("counters", "matches", add=1))
    ann = game.rank("b", "ann", previous=True, exact=True, after=both)
    assert (ann.rank, ann.previous) == (2, PreviousRank(window=DAY, rank=1, score=9, total=4))
    assert game.rank("b", "ann").previous is None
    with pytest.raises(NotRanked) as raised:
        game.rank("b", "cy", previous=True)
    assert raised.value.document["previous"]["rank"] == 3
    (bob,) = game.read([{"board": "b", "member": "bob", "previous": True}])
    assert (bob.rank, bob.previous.rank) == (1, 2)
    assert [row.member for row in game.top("b")] == ["bob", "ann"]
    assert game.among("b", ["ann", "zoe"]).missing == ["zoe"]
    compared = [
        game.top("b", compare="previous"),
        game.among("b", ["ann", "bob"], compare=DAY),
        next(game.live("b", compare=DAY)),
        *game.read([{"board": "b", "compare": DAY}]),
        *game.pages("b", limit=1, compare="previous:day"),
    ]
    assert [row.compared_rank for page in compared for row in page] == [2, 1] * 5
    assert {(page.compared.window, page.compared.state) for page in compared} == {
        (DAY, "certified")
    }
    assert game.rank("b", "ann", compare=DAY).compared_rank == 1
    assert "compare=previous" in game.live_url("b", compare="previous").url
    assert game.member_ranks("bob", prefix="b").boards[0].entry.rank == game.rank("b", "bob").rank
    assert game.rank_of_score("b", 3).rank == 1
    assert [(each.value, each.size) for each in game.groups("b", "team")] == [("red", 1)]
    assert next(game.live("b")).total == 2
    live = game.live_url("b", limit=1)
    with urlopen(live.region + live.url) as stream:  # noqa: S310 -- the agent's URL
        event = next(line for line in stream if line.startswith(b"data:"))
    assert [row["member"] for row in json.loads(event[5:])["entries"]] == ["bob"]
    counts = [game.count("matches", 2, key="m1", at=NOW_MS - 1) for _ in range(2)]
    assert [each.duplicate for each in counts] == [False, True]
    assert game.counter("matches", after=counts[1]) == 3


def likes_and_results(game):
    game.create("likes", rule="distinct", members="players", windows=["day", "all"])
    game.like("likes", "clip", "bob")
    liked = game.like("likes", "clip", "ann", at=NOW_MS - 1)
    assert list(game.likes("likes", "clip", after=liked)) == ["ann", "bob"]
    assert not game.is_liked("likes", "clip", "ann", after=game.unlike("likes", "clip", "ann"))
    game.define("laps", rule="best", results="keep", windows=["day"])
    game.score("laps", "ann", 5, key="slow")
    game.score("laps", "ann", 9, key="fast/1", data={"kart": 7})
    retracted = game.retract_result("laps", "ann", "fast/1")
    assert (retracted.score, retracted.windows) == ({TODAY: 5}, [TODAY])
    fast, slow = game.results("laps", "ann", after=retracted)
    assert (fast.retracted, fast.data, slow.retracted) == (True, {"kart": 7}, False)
    assert slow.at == datetime.fromisoformat(CLOSED)
    assert game.remove_score("b", "bob", window="all").previous == {"all": 9}
    game.define("merged", rule="sum")
    planned = game.merge_member(17, into=18, dry_run=True, after=game.add("merged", 17, 5))
    merged = game.merge_member(17, into=18, boards="merged")
    assert merged.moved == planned.moved
    assert merged.moved[0].score == game.rank("merged", 18, after=merged).score == 5


def profiles(game):
    game.set_profiles({"bob": "Bob", "cy": "Cy"})
    game.delete_profile("cy")
    assert game.profile("ann", after=game.set_profile("ann", "Ann", 7)) == Profile("Ann", 7)
    assert dict(game.profiles()) == {"ann": Profile("Ann", 7), "bob": Profile("Bob")}


def finals(game):
    (final,) = game.finals(board="b")
    assert game.final_rank("b", final.window, "ann").band == "gold"
    assert game.final_top("b", final.window).total == 4
    game.ban("cy")
    late = game.late_changes("b", DAY)
    assert (late.late, [(row.rank, row.member) for row in late.banned_entries]) == (0, [(3, "cy")])
    assert game.disqualify("b", DAY, "ann", reason="bot").certified
    (listed,) = game.disqualifications(board="b", window="previous:day")
    assert (listed.member, listed.window, listed.reason) == ("ann", DAY, "bot")
    assert game.revise("b", DAY, dry_run=True).changes.leaves == 2
    (review,) = game.reviews(board="b")
    assert (review.needs_revision, game.approve("b", DAY, review.hash).held) == (True, False)
    assert not game.reinstate("b", DAY, "ann").hidden


def moderation(game):
    (jump,) = game.jumps("b", history=1, percent=50, after=game.add("b", "dee", 6))
    assert (jump.member, jump.best, jump.best_window, jump.percent) == ("dee", 3, DAY, 100)
    game.define("coins", rule="sum")
    honest = [Entry("coins", f"m{n}", add=n) for n in range(30)]
    written = game.write(Entry("coins", "eve", add=9_000, key="hack"), *honest)
    assert [row.member for row in game.outliers("coins", after=written)] == ["eve"]
    banned = game.ban("eve", board="coins", reason="bot", until=MIDNIGHT)
    assert (banned.scored, game.top("coins", after=banned).total) == (True, 30)
    why = game.explain("coins", "eve")
    assert (why.ranked, why.bans[0].until, why.keys[0].key) == (False, MIDNIGHT, "hack")
    assert sum(part.amount for part in why.parts) == 9_000
    assert game.ban_status("eve", board="coins").history[0].reason == "bot"
    assert not game.ban_status("eve").banned
    assert game.top("coins", after=game.unban("eve", board="coins")).total == 31
    assert not game.unban("cy", reason="appeal").hidden
    assert game.erasure("eve") is None
    erased = game.erase("eve")
    assert (erased.changed, game.erasure("eve").erased_at) == (True, erased.erased_at)


def boards(game):
    assert [each.board for each in game.boards()] == [
        "b",
        "coins",
        "counters",
        "laps",
        "likes",
        "merged",
    ]
    assert game.board("b").windows[0].next_reset == MIDNIGHT
    today, yesterday, _ = game.windows("b")
    assert (today.end, yesterday.window, yesterday.state) == (MIDNIGHT, DAY, "certified")
    game.create("track.*", rule="best")
    lap = game.score("track.a", "ann", 1)
    assert [each.board for each in game.family_boards("track.*", after=lap)] == ["track.a"]


def leagues(game):
    tiers = [{"name": "low", "promote": 1}, {"name": "high"}]
    groups = [{"name": "league", "size": 2, "tiers": tiers}, {"name": "country"}]
    game.define("xp", rule="sum", windows=["week"], groups=groups)
    assert game.import_tiers("xp", "league", {"ann": "high", "bob": "low"}).imported == 1
    game.add("xp", "ann", 3)
    moved = game.set_tier("xp", "league", "ann", "low")
    assert game.tier("xp", "league", "ann", after=moved).source == "administrator"
    (row,) = game.top("xp", group="league", group_of="ann", after=moved)
    assert (row.score, row.tier, row.move) == (3, "low", "up")
    joined = game.set_groups("xp", "bob", {"country": "DE"})
    page = game.top("xp", group="country", group_of="bob", after=joined)
    assert (page.group, page.total) == ("country:DE", 0)


async def test_python(agent, monkeypatch):
    """Each blocking method runs the asyncio method of the same name, so this covers both."""
    url, served = agent
    monkeypatch.delattr(Client, "request")
    monkeypatch.setattr("tallyring.methods.base.PAGE", 1)

    def run():
        with Client(url, timeout_s=60, after_s=30, clock=lambda: NOW_MS / 1000) as game:
            call_methods(game)

    await asyncio.to_thread(run)
    assert without_method(served) == set()


@needs_node
async def test_typescript(agent):
    url, served = agent
    assert ".request(" not in (FOLDER / "test/routes.test.js").read_text()
    await node("test/routes.test.js", url, str(NOW_MS))
    assert without_method(served) == set()


@needs_node
async def test_both_languages_have_the_same_methods():
    script = """
        import { Client } from "tallyring-client";
        for (let each = Client.prototype; each; each = Object.getPrototypeOf(each))
          console.log(...Object.getOwnPropertyNames(each));
    """
    names = (await node("--input-type=module", "--eval", script)).split()
    in_snake_case = {re.sub("[A-Z]", r"_\g<0>", name).lower() for name in names}
    assert {name for name in dir(AsyncClient) if not name.startswith("_")} <= in_snake_case
