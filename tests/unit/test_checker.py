"""The demo's check reports every kind of wrong score, rank, group, counter and final standings."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from yarl import URL

from cluster.demo import check
from cluster.demo.expected import Entry, Expectation, Place, Ranking
from cluster.demo.verdict import Verdict
from cluster.local_ring.board_spec import DAY_MS, BoardSpec, WindowSpec

SPEC = BoardSpec("b", "best", order="low", score=(0, 4095))
T0 = 1_360_000_000_123
EXPECTED = Ranking(SPEC).places([(f"m{i:02}", i // 2, T0 + i) for i in range(20)])


def found(seen: list[Place]) -> list[str]:
    verdict = Verdict()
    verdict.compare_board("here", seen, EXPECTED)
    assert verdict.equal == (not verdict.shown)
    return verdict.shown


def test_the_right_board_is_equal() -> None:
    verdict = Verdict()
    verdict.compare_board("here", list(EXPECTED), EXPECTED)
    assert verdict.equal
    assert verdict.compared == 2 * len(EXPECTED)


def test_nothing_compared_is_not_equal() -> None:
    assert not Verdict().equal


def _swap(seen: list[Place]) -> list[Place]:
    one, two = seen[4], seen[5]
    seen[4], seen[5] = two._replace(rank=one.rank), one._replace(rank=two.rank)
    return seen


@pytest.mark.parametrize(
    ("spoil", "text"),
    [
        (lambda s: [s[0]._replace(score=99), *s[1:]], "score of 'm00' is 99, expected 0"),
        (lambda s: [*s[:3], s[3]._replace(rank=9), *s[4:]], "rank of 'm03' is 9, expected 4"),
        (_swap, "'m05' is listed instead of 'm04'"),
        (lambda s: s[:-1], "'m19' is missing"),
        (lambda s: [*s, Place(21, "x", 77, None)], "'x' (77) should not be there"),
        (lambda s: [*s, s[0]], "1 members are shown twice"),
        (lambda s: [s[0]._replace(tick=1), *s[1:]], "tick of 'm00' is 1,"),
        (lambda s: [s[1], s[0], *s[2:]], "is listed instead of"),
    ],
)
def test_a_spoiled_board_is_found(spoil: Callable[[list[Place]], list[Place]], text: str) -> None:
    assert any(text in line for line in found(spoil(list(EXPECTED))))


def test_one_missing_member_is_not_reported_as_a_shift_of_all() -> None:
    seen = [place for place in EXPECTED if place.member != "m03"]
    assert found(seen) == ["here: 'm03' is missing (rank 4, 1)"]


MONTH = "month:2013-02"
BOARDS = (
    BoardSpec("laps", "best", "low", score=(0, 4095), groupings=("team",)),
    BoardSpec("cup", "sum", ties="member", windows=(WindowSpec("month", keep_days=99),)),
    BoardSpec("old", "sum", ties="member", windows=(WindowSpec("day"),)),
    BoardSpec("likes", "distinct", ties="member"),
    BoardSpec("seen", "unique", ties="member"),
)


def right_responses():
    """By path or Redis key, what a region serves after one entry for `m` on each board."""
    row = {"rank": 1, "member": "m", "score": 1}
    timed = {**row, "reached_at": "2013-02-04T17:46:40.123Z"}
    meta = {b"b": b"0", b"ties": b"member", b"order": b"high"}
    responses = {"counters/c": {"value": 2}, "ct:c": b"2"}
    for board, window in (("laps", "all"), ("cup", MONTH), ("likes", "all"), ("seen", "all")):
        responses |= {f"{board}/entries": {"entries": [timed], "next": None}}
        responses |= {f"{board}/entries/m": row, f"lb:{board}:{window}": [(b"m", 1.0)]}
        responses |= {f"lb:{board}:{window}:meta": meta}
    return responses | {
        "lb:laps:all": [(b"m", 2.0**41 + T0 - 946_684_800_000)],
        "lb:laps:all:meta": {b"b": b"41", b"ties": b"first", b"order": b"low"}
        | {b"epoch_ms": b"946684800000", b"tick_ms": b"1"},
        "laps/groups/team": {"groups": [{"value": "red", "size": 1}], "next": None},
        "laps/entries team:red": {"entries": [row], "next": None},
        "laps/entries/m team": {"group": "team:red", "rank": 1, "total": 1},
        f"cup/windows/{MONTH}/final": {"entries": [row], "total": 1, "certificate": {"hash": "a"}},
        "old/entries": {"code": "unknown_window"},
        "likes/actors/m": {"actors": ["ann"], "next": None},
    }


async def verdict_with(monkeypatch, name, change):
    """Check two regions, of which the first serves one changed response."""
    right = right_responses()
    wrong = right[name] | change if isinstance(change, dict) else change
    regions = {"eu": right | {name: wrong}, "us": right}

    async def fetch(_session, url, **_):
        url = URL(url)
        path = url.path.removeprefix("/v1/").removeprefix("boards/")
        return regions[url.user][f"{path} {url.query.get('group', '')}".strip()]

    def get(_session, url):
        return nullcontext(SimpleNamespace(status=200, json=lambda: fetch(None, url)))

    def redis_of(region):
        async def read(key, *_, **__):
            return regions[region].get(key)

        return nullcontext(SimpleNamespace(zrange=read, hgetall=read, get=read, exists=read))

    def keys(name, kind="lb"):
        return [f"{kind}:{name}"]

    monkeypatch.setattr(check, "fetch", fetch)
    monkeypatch.setattr(check, "GONE_S", 0)
    monkeypatch.setattr(check.aiohttp.ClientSession, "get", get)
    monkeypatch.setattr(check.Redis, "from_url", redis_of)
    expectation = Expectation({spec.name: spec for spec in BOARDS})
    expectation.counters["c"] = 2
    for spec in BOARDS:
        actor = "ann" if spec.number_field == "actor" else None
        expectation.count(Entry(spec.name, "m", 1, T0, actor=actor, groups={"team": "red"}))
    agents = [
        SimpleNamespace(name=name, first_url=f"http://{name}@127.0.0.1", redis_url=name, keys=keys)
        for name in regions
    ]
    return await check.check_everything(agents, expectation, T0 + 40 * DAY_MS)


async def test_right_regions_pass(monkeypatch):
    verdict = await verdict_with(monkeypatch, "counters/c", {})
    assert verdict.equal, verdict.shown
    assert [final.winner for final in verdict.finals] == ["m"]


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("laps/entries", {"entries": []}),
        ("laps/entries", {"entries": [{**EXPECTED[2]._asdict(), "member": "m"}]}),
        (
            "laps/entries",
            {"entries": [{"rank": 1, "member": "m", "score": 1, "reached_at": "2013-02-04T00Z"}]},
        ),
        ("laps/entries/m", {"rank": 2}),
        ("lb:laps:all", [(b"m", 2.0**41)]),
        *(("lb:laps:all:meta", {field: b"7"}) for field in right_responses()["lb:laps:all:meta"]),
        ("laps/groups/team", {"groups": [{"value": "red", "size": 2}]}),
        ("laps/entries team:red", {"entries": []}),
        ("laps/entries/m team", {"rank": 2}),
        (f"cup/windows/{MONTH}/final", {"certificate": {"hash": "b"}}),
        (f"cup/windows/{MONTH}/final", {"entries": [{"rank": 1, "member": "m", "score": 2}]}),
        ("old/entries", {"code": None}),
        ("lb:old:day:2013-02-04", 1),
        ("likes/actors/m", {"actors": ["bob"]}),
        ("seen/entries", {"entries": [{"rank": 1, "member": "m", "score": 2}]}),
        ("counters/c", {"value": 1}),
        ("ct:c", b"1"),
        ("ct:c", None),
    ],
)
async def test_wrong_response_is_found(monkeypatch, name, change):
    assert not (await verdict_with(monkeypatch, name, change)).equal
