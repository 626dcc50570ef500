"""A revision that only removes members costs no other member a top band or a promotion."""

import random
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import msgpack
import msgspec
import pytest

from agent.boards.definition import Definition, check
from agent.boards.erasures import Erasures
from agent.boards.finals.rows import ListHeader
from agent.boards.score_encoding import ScoreEncoding
from agent.finals.drafting import Draft, drafted
from agent.store.lists.list_file import unpaced
from tests.oracles.rewards import expected_band
from tests.simulator import lists


def random_bands(rng):
    bounds = rng.choices(("top", "top_percent", "bottom", "bottom_percent"), k=rng.randint(1, 3))
    return [
        {"name": f"{bound} {at}", bound: rng.randint(1, 60 if "percent" in bound else 8)}
        for at, bound in enumerate(bounds)
    ]


def certify(definition, members, removed, base=None):
    """Return the list without the removed members, and each member's places, overall first."""
    encoding = ScoreEncoding(definition.tie_order, False, 0, 0, 1)
    board_window = SimpleNamespace(definition=definition, encoding=encoding, space=b"week")

    def written(reader):
        draft = Draft(board_window, removed.__contains__, b"key", reader, current_rules=False)
        rewards, rows = drafted(draft, [members], unpaced)
        return lists.written(board_window.space, ListHeader(rewards), rows, Erasures())[1]

    if base is None:
        database = written(None)
    else:
        with lists.opened(base) as reader:
            database = written(reader)
    (rewards, *_), rows = lists.content_of(database)
    with lists.opened(database) as reader:
        return database, {
            row.member: [
                SimpleNamespace(
                    rank=row.rank, total=len(rows), band=rewards.band(row, len(rows)), move=None
                ),
                *reader.places(row, rewards).values(),
            ]
            for row in rows
        }


@pytest.mark.parametrize("seed", range(60))
def test_removals_cost_nobody_else_a_top_band_or_a_promotion(seed):
    rng = random.Random(seed)
    overall, clan, division, tier = bands = [random_bands(rng) for _ in range(4)]
    tiers = [{"name": "low", "promote": rng.randint(1, 9), "bands": tier}, {"name": "high"}]
    groups = [
        {"name": "clan", "bands": clan},
        {"name": "division", "size": 40, "bands": division},
        {"name": "league", "size": 40, "tiers": tiers},
    ]
    ties = rng.choice(("shared", "member"))
    fields = {"rule": "sum", "ties": ties, "windows": [{"name": "week"}], "bands": overall}
    definition = check(msgspec.convert(fields | {"groups": groups}, Definition))

    def member(number):
        values = {"clan": "c", "division": "d", "league": "low/d"}
        packed = msgpack.packb({name: each + rng.choice("ab") for name, each in values.items()})
        return rng.randrange(20), 0, b"m%d" % number, 0, packed

    members = sorted(map(member, range(rng.randint(12, 50))), reverse=True)
    removed = {rng.choice(members)[2]}
    database, first = certify(definition, members, removed)
    before = first
    for _ in range(3):
        erased = rng.sample(members, rng.randint(0, 2))
        members = [each for each in members if each not in erased]
        removed.add(rng.choice(members)[2])
        database, after = certify(definition, members, removed, database)
        for name, places in after.items():
            for place_bands, was, now, certified in zip(
                bands, before[name], places, first[name], strict=True
            ):
                assert now.band == expected_band(place_bands, now.rank, certified.total)
                if (was.band or "").startswith("top"):  # it keeps the band, or gets an earlier one
                    assert now.band.startswith("top")
                    assert now.band[-1] <= was.band[-1]
                assert was.move != "up" or now.move == "up"
        before = after


def test_another_thread_can_close_the_rows_of_a_cancelled_draft():
    definition = check(Definition(rule="sum"))
    encoding = ScoreEncoding(definition.tie_order, False, 0, 0, 1)
    board_window = SimpleNamespace(definition=definition, encoding=encoding, space=b"week")
    draft = Draft(board_window, lambda _member: False, b"key", None, current_rules=False)
    _, rows = drafted(draft, [[(2, 0, b"ann", 0, None), (1, 0, b"bob", 0, None)]], unpaced)
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(next, rows).result().member == b"ann"
    rows.close()
    assert [*rows] == []
