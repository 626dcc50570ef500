"""Final standings of two shards stay one list when a shard is empty, lags or is lost."""

import json
import os
import signal
from functools import partial
from itertools import product

import pytest
import pytest_asyncio

from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.final_cases_rig import (
    POLL_S,
    override,
    payable,
    problems,
    read_standings,
    remove,
    standings,
)
from tests.integration.fixtures.local_ring_rig import members, process_at
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import ranked, rows, running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
IN_SHARD = [
    {name: 10 * (shard + 1) + number for number, name in enumerate(members(shard, 2))}
    for shard in range(2)
]
SCORES = IN_SHARD[0] | IN_SHARD[1]
ROUND_TRIPS = 5  # certification takes three


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_ring():
    async with running_finals(("a", "b"), 2) as running:
        yield running


@pytest.fixture
def finals(shared_ring):
    yield shared_ring
    shared_ring.ring.heal()


async def export(finals, board, day, query=""):
    """The lines of an export, or None if there are no final standings."""
    url = f"{finals.ring['a'].url}/v1/boards/{board}/windows/{day}/final?format=jsonl&{query}"
    async with finals.session.get(url) as response:
        assert response.status in (200, 404)
        return (await response.text()).splitlines() if response.status == 200 else None


async def replicate_in_second_shard(finals, board):
    """Send one write from a to b and one back, so that shard 1 advances any pending work."""
    (member,) = members(1, 1, prefix="ping")
    for source, target in ("ab", "ba"):
        await finals.play(source, board, {member: 1})
        path = f"/v1/explain/{board}/{member}?window=all"

        async def score(name, path=path):
            return (await finals.send(name, "GET", path))["score"]

        await eventually(partial(score, target), equals=await score(source), poll_s=POLL_S)


async def test_new_list_is_exported_as_one_logical_shard(finals):
    await finals.board("form")
    await finals.play("a", "form", SCORES)
    day = await finals.next_day()
    await finals.final("a", "form", day)
    header, *lines, _ = map(json.loads, await export(finals, "form", day))
    assert len(header["shards"]) == 1
    assert [(row["shard"], row["shard_rank"], row["rank"]) for row in lines] == [
        (0, rank, rank) for rank in range(1, 5)
    ]
    by_shard = [(await export(finals, "form", day, f"shard={n}") or [])[1:-1] for n in range(2)]
    names = [[json.loads(line)["member"] for line in part] for part in by_shard]
    assert names == [[name for name, _ in ranked(SCORES)], []]


async def test_export_with_swapped_tied_winners_fails_verification(finals, tmp_path):
    await finals.board("swapped", "best", ties="first")
    names = [*members(0, 1, prefix="ann"), *members(1, 1, prefix="bob")]
    for number, name in enumerate(names):
        reached = at(days=finals.days, minutes=number - 5)
        await finals.write("a", "swapped", member=name, score=50, at=reached)
    day = await finals.next_day()
    await finals.final("a", "swapped", day)
    header, *lines, trailer = await export(finals, "swapped", day)
    first, second = map(json.loads, lines)
    assert [first["member"], second["member"]] == names

    async def exit_code(*edited):
        file = tmp_path / "final.jsonl"
        compact = (json.dumps(row, separators=(",", ":")) for row in edited)
        file.write_text("\n".join([header, *compact, trailer, ""]))
        return (await Cli().call("final", "verify", file)).exit_code

    assert await exit_code(first, second) == 0
    for fields in (("row", "rank"), ("row", "rank", "shard", "shard_rank")):
        promoted = second | {field: first[field] for field in fields}
        demoted = first | {field: second[field] for field in fields}
        assert await exit_code(promoted, demoted) == 1, fields


async def play_witness(finals, witness):
    """Play an uncertified board, whose expiry shows that an agent has looked for expired days."""
    for board, keep in ((witness, "2d"), (f"{witness}-early", "1h")):
        await finals.board(board, window={"certify": False, "keep": keep})
        await finals.play("a", board, SCORES)
    await settled(finals.ring, flushed=True)


async def acknowledged(finals, witness, day):
    """Wait until the witness can expire in one region alone."""
    await settled(finals.ring, flushed=True)
    for name in ("a", "b"):
        await expired(finals, name, f"{witness}-early", day)
    await settled(finals.ring)


async def expired(finals, name, board, day):
    await eventually(lambda: not finals.cells_in(name, board, day), poll_s=POLL_S)


@pytest.mark.parametrize("empty", [0, 1])
async def test_expiry_waits_for_a_revision_in_an_empty_shard(finals, empty):
    board, witness = f"kept-{empty}", f"witness-{empty}"
    await finals.board(board)
    await play_witness(finals, witness)
    expected = ranked(IN_SHARD[1 - empty])
    async with finals.parted("b"):  # an override also covers the empty shard
        await finals.play("a", board, IN_SHARD[1 - empty])
        day = await finals.next_day()
        assert rows(await override(finals, "a", board, day, "b")) == expected
    await finals.final("b", board, day, version=1)
    await acknowledged(finals, witness, day)
    await finals.ring.stop("b")  # the revision waits for it
    assert (await finals.certify("a", board, day, revise=True))[0] == 200
    await finals.next_day(4)
    await expired(finals, "a", witness, day)
    assert finals.cells_in("a", board, day)
    await finals.ring.start("b")
    for name in ("a", "b"):
        assert rows(await finals.final(name, board, day, version=2)) == expected
    await finals.set_clock(finals.now)
    await expired(finals, "a", board, day)


async def test_expiry_waits_for_a_revision_that_has_not_replicated(finals):
    for board in ("unheard", "too-late"):
        await finals.board(board)
        await finals.play("a", board, SCORES)
    await play_witness(finals, "witness")
    day = await finals.next_day()
    for name, board in product("ab", ("unheard", "too-late")):
        await finals.final(name, board, day)
    await acknowledged(finals, "witness", day)
    async with finals.parted("b"):
        assert (await finals.certify("a", "unheard", day, revise=True))[0] == 200
        await finals.next_day(4)
        await expired(finals, "b", "witness", day)
        assert finals.cells_in("b", "unheard", day)
        status, problem = await finals.certify("a", "too-late", day, revise=True)
        assert (status, problem["code"]) == (409, "final_conflict")
    for name in ("a", "b"):
        assert rows(await finals.final(name, "unheard", day, version=1)) == ranked(SCORES)
    await expired(finals, "b", "too-late", day)


async def test_conflict_stays_until_its_revision_exists(finals):
    await finals.board("lagging")
    await finals.play("a", "lagging", IN_SHARD[0])
    await settled(finals.ring)
    async with finals.parted("b"):  # the two lists differ only in shard 1
        for name, (member, score) in zip("ab", IN_SHARD[1].items(), strict=True):
            await finals.play(name, "lagging", {member: score})
        day = await finals.next_day()
        for name, other in ("ab", "ba"):
            await override(finals, name, "lagging", day, other)

    async def state(name):
        final = await finals.final(name, "lagging", day)
        return final["certificate"]["version"], final["conflict"]

    for name in ("a", "b"):
        await eventually(partial(state, name), equals=(1, True), poll_s=POLL_S)
    finals.cut_first_shard()
    assert (await finals.certify("a", "lagging", day, revise=True))[0] == 200
    for _ in range(ROUND_TRIPS):
        await replicate_in_second_shard(finals, "lagging")
        for name in ("a", "b"):
            assert await state(name) == (1, True)
            assert await payable(finals, name, "lagging") == []
    finals.ring.heal()
    for name in ("a", "b"):
        await eventually(partial(state, name), equals=(2, False), poll_s=POLL_S)
        assert rows(await finals.final(name, "lagging", day)) == ranked(SCORES)


async def test_waiting_erasure_is_reported_and_delays_no_other(finals):
    tied = [*members(1, 1, prefix="tied"), *members(0, 1, prefix="tied")]
    (unrelated,) = members(1, 1, prefix="unrelated")
    await finals.board("erasures")
    await finals.define("uncertified", rule="sum")
    await finals.play("a", "erasures", dict.fromkeys(tied, 5))
    await finals.play("a", "uncertified", {unrelated: 1})
    await settled(finals.ring)
    finals.cut_first_shard()  # the window can now be settled in shard 1 only
    day = await finals.next_day()
    for _ in range(ROUND_TRIPS):
        await replicate_in_second_shard(finals, "uncertified")
    assert await read_standings(finals, "a", "erasures", day) == "not_certified"

    async def receipt(member):
        return await finals.send("a", "GET", f"/v1/members/{member}")

    async def is_confirmed(member):
        confirmations = (await receipt(member))["confirmations"]
        return next(each for each in confirmations if each["agent"] == "a")["confirmed_at"]

    async def is_confirmed_or_reported():
        return await is_confirmed(tied[0]) or await problems(finals, "a", "erasure")

    async def is_purged(member):
        return (await receipt(member))["purged"]

    for member in (tied[0], unrelated):
        await finals.send("a", "DELETE", f"/v1/members/{member}")
    await eventually(partial(is_confirmed, unrelated), poll_s=POLL_S)
    await eventually(is_confirmed_or_reported, poll_s=0.5)
    finals.ring.heal()
    for member in (tied[0], unrelated):
        await eventually(partial(is_purged, member), poll_s=POLL_S)
    await eventually(partial(problems, finals, "a", "erasure"), equals=[], poll_s=0.5)


async def test_entry_imported_into_an_empty_shard_is_late():
    (latecomer,) = members(1, 1, prefix="late")
    async with running_finals(("a", "b"), 2) as finals:
        await finals.board("cup")
        await finals.play("a", "cup", IN_SHARD[0])
        finals.ring.cut_off("b")
        await finals.play("b", "cup", {latecomer: 99})
        await finals.ring.stop("b")
        await remove(finals, "a", "b")
        day = await finals.next_day()
        certified = standings(await finals.final("a", "cup", day))
        assert [row[1:] for row in certified["ranks"]] == ranked(IN_SHARD[0])
        await Cli(finals.ring["a"]).says("import", "--quarantine", finals.ring["b"].databases[1])

        async def served():
            late = (await finals.get("a", "cup", day, "late"))[1].get("late")
            return await read_standings(finals, "a", "cup", day, "version=0"), late

        await eventually(served, equals=(certified, 1), poll_s=POLL_S)
        assert (await finals.certify("a", "cup", day, revise=True))[0] == 200
        revised = await finals.final("a", "cup", day, version=1)
        assert rows(revised) == ranked(IN_SHARD[0] | {latecomer: 99})
        assert await read_standings(finals, "a", "cup", day, "version=0") == certified


async def test_override_that_only_shard_0_replicated_gives_a_final_or_a_problem():
    async with running_finals(("a", "b"), 2) as finals:
        await finals.board("cup")
        await finals.play("a", "cup", SCORES)
        await settled(finals.ring)
        finals.ring.cut_off("b")
        day = await finals.next_day()
        await override(finals, "a", "cup", day, "b")
        second_shard = process_at(finals.ring["a"].port + 1)
        os.kill(second_shard, signal.SIGSTOP)
        try:
            finals.ring.heal()
            await finals.final("b", "cup", day, "shard=0", version=1)
            finals.ring.cut_off("a")
        finally:
            os.kill(second_shard, signal.SIGCONT)
        await finals.kill("a")
        await remove(finals, "b", "a")

        async def is_served_or_reported():
            status, final = await finals.get("b", "cup", day)
            if status == 200:
                return rows(final) == ranked(SCORES)
            return await problems(finals, "b", "final|certif")

        await eventually(is_served_or_reported, poll_s=0.5)
        member = next(iter(IN_SHARD[0]))
        await finals.send("b", "DELETE", f"/v1/members/{member}")

        async def is_erased_or_reported():
            receipt = await finals.send("b", "GET", f"/v1/members/{member}")
            return receipt["complete"] or await problems(finals, "b", "erasure")

        await eventually(is_erased_or_reported, poll_s=0.5)
