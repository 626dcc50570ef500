"""The client's parts without a region: where tries go, types, tallies, the outbox."""

from __future__ import annotations

import asyncio
import inspect
import json
import sqlite3
import typing
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import fields
from datetime import UTC, datetime
from pathlib import Path

import pytest
import tallyring
from tallyring import (
    AsyncClient,
    Client,
    Entry,
    OutboxFull,
    Refused,
    Unreachable,
    Written,
    answers,
)
from tallyring._host.background import Background
from tallyring._http.regions import BACKOFF_MAX_S, Call, Region
from tallyring._outbox.delivery import BATCH, Delivery
from tallyring._outbox.outbox import ENTRIES_MAX, Outbox
from tallyring.errors import error_of, refusal
from tallyring.tally import NAMES_MAX, Tally

from agent.api.http.openapi import codes_of
from agent.api.routes import ROUTES
from agent.boards.bands import Band
from agent.boards.definition import Definition
from agent.boards.groupings import Grouping
from agent.boards.score_format import Column
from agent.boards.tiers import Tier
from agent.boards.windows.spec import WindowSpec
from agent.region.counting import EntryAnswer
from agent.region.ranked_entry import RankedEntry
from agent.service.answers import PageAnswer
from agent.service.bulk_reads import AmongAnswer
from agent.service.ranks import MemberAnswer
from tests.waiting import eventually

Requests = list[list[Entry]]
BROKEN = Unreachable("the connection broke")
BUSY = refusal({"code": "busy", "definite": True}, 503, 3.0)
LATE = refusal({"code": "too_stale", "definite": True}, 503)
RATE_LIMITED = refusal({"code": "rate_limited", "definite": True}, 429, 2.0)


def refuse(file: Path, change: str) -> None:
    """Make an outbox whose file refuses INSERT or DELETE, as on a full disk."""
    Outbox(file).close()
    with closing(sqlite3.connect(file)) as opened:
        opened.execute(
            f"CREATE TRIGGER full BEFORE {change} ON entries"
            " BEGIN SELECT RAISE(ABORT, 'the disk is full'); END"
        )


def regions() -> list[Region]:
    return [Region("eu"), Region("us")]


def tries(call: Call, error: tallyring.TallyringError, number: int) -> list[str]:
    """Where the next tries of a call go that all fail, each as soon as it may."""
    now, gone = 0.0, []
    for _ in range(number):
        region, wait_s = call.next(now)
        gone.append(region.url)
        now += wait_s
        call.failed(region, error, now)
    return gone


async def test_a_list_in_place_of_an_entry_is_named(tmp_path: Path) -> None:
    match = [Entry("trophies", "ann", add=30), Entry("trophies", "bob", add=-20)]
    async with AsyncClient("http://127.0.0.1:1", outbox=tmp_path / "outbox") as game:
        for method in (game.write, game.send_later):
            with pytest.raises(TypeError, match=r"not a list.*send_later\(\*entries\)"):
                await method(match)  # type: ignore[arg-type]


def test_a_try_that_failed_is_repeated_there_and_then_in_another_region() -> None:
    assert tries(Call(regions(), 0, timeout_s=60), BROKEN, 4) == ["eu", "eu", "us", "us"]


def test_a_region_that_does_not_answer_in_time_is_not_tried_twice() -> None:
    silent = Unreachable("no answer in time", timed_out=True)
    assert tries(Call(regions(), 0, timeout_s=60), silent, 2) == ["eu", "us"]


def test_a_call_leaves_a_region_that_timed_out_even_if_its_back_off_has_ended():
    shared, timeout = regions(), Unreachable("no response", timed_out=True)
    first, second = Call(shared, 0, timeout_s=10), Call(shared, 4, timeout_s=10)
    first.next(0)
    second.next(4)
    first.failed(shared[0], timeout, 5)
    second.failed(shared[0], timeout, 10)
    assert second.next(10) == (shared[1], 0)


def test_other_calls_avoid_a_region_that_fails_and_return_to_it() -> None:
    shared = regions()
    tries(Call(shared, 0, timeout_s=60), BROKEN, 2)
    assert Call(shared, 0, timeout_s=60).next(0.01) == (shared[1], 0)
    passing = Call(shared, 9, timeout_s=60)
    assert passing.next(9) == (shared[1], 0)
    assert passing.take_probes(9) == [shared[0]]
    assert passing.take_probes(9) == [], "one probe at a time"
    shared[0].reopen()
    probe = Call(shared, 9, timeout_s=60)
    assert probe.next(9) == (shared[0], 0)
    assert Call(shared, 9, timeout_s=60).next(9)[0] is shared[1], "one call tries it, not all"
    probe.succeeded(shared[0], 9)
    assert Call(shared, 9, timeout_s=60).next(9) == (shared[0], 0)


def test_tries_that_fail_together_are_one_failure() -> None:
    shared = regions()
    calls = [Call(shared, 0, timeout_s=60) for _ in range(9)]
    for call in calls:
        call.next(0)
    for call in calls:
        call.failed(shared[0], BROKEN, 1)
    assert shared[0].failures == 1


def test_calls_that_wait_for_a_region_go_together() -> None:
    shared = [Region("eu")]
    calls = [Call(shared, 0, timeout_s=10) for _ in range(50)]
    tries(calls[0], BROKEN, 2)
    assert max(call.next(0)[1] for call in calls) < 1, "none waits for the others"


def test_pauses_grow_and_are_bounded() -> None:
    region = Region("eu")
    call, now, waits = Call([region], 0, timeout_s=1000), 0.0, []
    for _ in range(12):
        _, wait_s = call.next(now)
        waits.append(wait_s)
        now += wait_s
        call.failed(region, BROKEN, now)
    assert waits[:2] == [0, 0]
    assert 0 < waits[2] < waits[5] <= max(waits) <= BACKOFF_MAX_S


def test_calls_fail_over_throughout_a_long_outage():
    down, up = shared = [Region("eu"), Region("us")]
    for attempt in range(2_000):
        now = attempt * BACKOFF_MAX_S
        down.reopen()
        call = Call(shared, now, timeout_s=60)
        assert call.next(now) == (down, 0)
        call.failed(down, BROKEN, now)
        assert call.next(now) == (up if attempt else down, 0)  # the first failure is retried
    assert BACKOFF_MAX_S / 2 <= down.free_at - now <= BACKOFF_MAX_S


def test_a_refusal_for_now_goes_to_another_region_and_waits_as_long_as_it_says() -> None:
    shared = regions()
    call = Call(shared, 0, timeout_s=60)
    call.failed(call.next(0)[0], BUSY, 0)
    assert call.next(0) == (shared[1], 0)
    call.failed(shared[1], BUSY, 1)
    assert call.next(1) == (shared[0], 2), "3 s after it was refused there"
    assert Call(shared, 0, timeout_s=60).next(0) == (shared[0], 0), "others may be served there"


def test_a_rate_is_not_evaded_in_another_region() -> None:
    call = Call(regions(), 0, timeout_s=60)
    call.failed(call.next(0)[0], RATE_LIMITED, 0)
    region, wait_s = call.next(0)
    assert (region.url, wait_s) == ("eu", 2)


def test_a_read_that_asks_for_less_begins_where_none_was_given_up_before() -> None:
    call = Call(regions(), 0, timeout_s=60, ranks=True)
    assert tries(call, LATE, 1) == ["eu"]
    call.begin_again(2)
    assert call.next(2)[0].url == "us"
    call = Call(regions(), 0, timeout_s=60, ranks=True)
    assert tries(call, LATE, 2) == ["eu", "us"]
    call.begin_again(2)
    assert call.next(2)[0].url == "us", "eu may have no ranks at all"


def test_reads_of_ranks_avoid_a_region_while_another_one_does_better() -> None:
    shared = regions()
    call = Call(shared, 0, timeout_s=60, ranks=True)
    call.failed(call.next(0)[0], LATE, 1)
    assert Call(shared, 1, timeout_s=60, ranks=True).next(1) == (shared[0], 0), "it may be alone"
    call.succeeded(call.next(1)[0], 1)
    assert Call(shared, 1, timeout_s=60, ranks=True).next(1) == (shared[1], 0)
    assert Call(shared, 1, timeout_s=60).next(1) == (shared[0], 0), "it takes writes"
    later = 1 + BACKOFF_MAX_S
    assert Call(shared, later, timeout_s=60, ranks=True).next(later) == (shared[0], 0)
    assert Call(shared, later, timeout_s=60, ranks=True).next(later)[0] is shared[1], "one tries"


def test_a_read_after_a_write_asks_where_it_was_taken_and_leaves_time_for_others() -> None:
    call = Call(regions(), 0, timeout_s=2, ranks=True, first="us")
    assert call.next(0)[0].url == "us"
    assert call.share_s(2, 0) == 1
    call.failed(call.region, LATE, 1)
    assert call.next(1)[0].url == "eu"
    assert call.share_s(1, 1) == 1


def test_a_definite_refusal_is_not_tried_again() -> None:
    call = Call(regions(), 0, timeout_s=60)
    error = refusal({"code": "out_of_range", "definite": True}, 422)
    with pytest.raises(tallyring.OutOfRange):
        call.failed(call.next(0)[0], error, 0)


def test_what_may_have_been_done_is_repeated_only_where_that_is_harmless() -> None:
    call = Call(regions(), 0, timeout_s=60, repeatable=False)
    region, _ = call.next(0)
    call.failed(region, Unreachable("not sent", definite=True), 0)
    with pytest.raises(Unreachable, match="broke"):
        call.failed(region, BROKEN, 0)


def test_one_doubtful_try_makes_a_call_doubtful() -> None:
    call = Call([Region("eu")], 0, timeout_s=2)
    call.failed(call.next(0)[0], Unreachable("the connection broke"), 0)
    call.failed(call.region, Unreachable("refused", definite=True), 2)
    with pytest.raises(Unreachable, match="refused") as last:
        call.next(2)
    assert not last.value.definite


def test_the_last_error_is_raised_where_no_time_is_left() -> None:
    call = Call([Region("eu")], 0, timeout_s=2)
    call.failed(call.next(0)[0], BUSY, 0)
    with pytest.raises(tallyring.Busy):
        call.next(0)
    call = Call([Region("eu")], 0, timeout_s=60, wait_max_s=1)
    call.failed(call.next(0)[0], BUSY, 0)
    with pytest.raises(tallyring.Busy):
        call.next(0)


def test_an_entry_has_its_time_and_its_key_from_the_beginning() -> None:
    entry, other = Entry("b", "ann", add=1), Entry("b", "ann", add=1)
    assert entry.key != other.key
    assert Entry(**json.loads(json.dumps(entry.document()))) == entry
    for at in (datetime(2026, 1, 1, tzinfo=UTC), "2026-01-01T00:00:00Z", 1767225600000.5):
        assert Entry("b", "ann", score=1, at=at).at == 1767225600000  # type: ignore[arg-type]


def test_each_code_that_a_method_can_meet_has_a_type() -> None:
    paths = [f"/v1/boards/{{board}}{rest}" for rest in ("", "/entries", "/among", "/live")]
    paths += ["/v1/entries", "/v1/counters/{name}", "/v1/boards/{board}/entries/{member}"]
    paths += ["/v1/boards/{board}/actors/{member}"]
    met = {code for route in ROUTES if route.path in paths for code in codes_of(route)}
    # It always sends JSON.
    for code in met - {"unsupported_media"}:
        error = refusal({"code": code})
        assert type(error) is not Refused, code
        assert type(error).__name__ in tallyring.__all__


def test_answers_that_no_agent_gave_are_told_apart() -> None:
    assert isinstance(error_of(502, {}, b"<html>bad gateway</html>"), Unreachable)
    error = error_of(404, {}, b"<html>nothing here</html>")
    assert isinstance(error, Refused)
    assert "nothing here" in str(error)
    assert isinstance(error_of(413, {}, b"<html>too large</html>"), tallyring.TooLarge)
    newer = error_of(503, {"Retry-After": "7"}, b'{"code": "asleep", "definite": true}')
    assert isinstance(newer, tallyring.Unavailable)
    assert (newer.code, newer.retry_after_s) == ("asleep", 7)


def test_answers_and_definitions_have_the_names_that_the_agents_give_them() -> None:
    for ours, theirs, own in (
        (answers.Written, EntryAnswer, {"position", "region", "queued", "entries"}),
        (answers.RankedEntry, RankedEntry, set()),
        (answers.Rank, MemberAnswer, {"includes_after"}),
        (answers.Page, PageAnswer, {"includes_after"}),
        (answers.Among, AmongAnswer, {"offset", "next", "group", "includes_after"}),
    ):
        names = {field.name for field in fields(ours)}
        assert names - set(theirs.__struct_fields__) == own, ours
    for kind, struct in (
        (answers.Definition, Definition),
        (answers.Window, WindowSpec),
        (answers.Column, Column),
        (answers.Band, Band),
        (answers.Grouping, Grouping),
        (answers.Tier, Tier),
    ):
        assert set(typing.get_type_hints(kind)) == set(struct.__struct_fields__), kind


def test_both_clients_have_the_same_methods() -> None:
    own = {name for name in dir(AsyncClient) if not name.startswith("_")}
    assert {name for name in dir(Client) if not name.startswith("_")} == own
    assert inspect.signature(Client) == inspect.signature(AsyncClient)
    assert inspect.signature(Client.rank) == inspect.signature(AsyncClient.rank)


def test_a_tally_sums_and_keeps_the_last_word() -> None:
    tally = Tally()
    for _ in range(3):
        tally.add("taps", "clip", 2)
        tally.count("visits")
    tally.like("likes", "clip", "ann")
    tally.unlike("likes", "clip", "ann")
    taken = tally.take()
    tally.like("likes", "clip", "ann")
    tally.count("visits")
    tally.restore(taken)
    shown = {(e.board, e.member, e.actor): (e.add, e.present) for e in tally.take()}
    assert shown == {
        ("taps", "clip", None): (6, None),
        ("counters", "visits", None): (4, None),
        ("likes", "clip", "ann"): (None, True),
    }
    assert len(tally) == 0


def test_a_tally_is_bounded() -> None:
    tally = Tally()
    for number in range(NAMES_MAX):
        tally.count(str(number))
    tally.count("0")
    with pytest.raises(OutboxFull):
        tally.count("one more")


def test_an_outbox_keeps_its_entries_in_order_and_is_bounded(tmp_path: Path) -> None:
    entries = [Entry("b", str(number), add=1) for number in range(5)]
    outbox = Outbox(tmp_path / "outbox")
    outbox.put(entries)
    with pytest.raises(OutboxFull):
        outbox.put([entries[0]] * ENTRIES_MAX)
    with closing(Outbox(tmp_path / "outbox")) as other:
        assert (len(other), outbox.claim(), other.claim()) == (5, True, False)
        outbox.release()
        assert (other.claim(), outbox.claim()) == (True, False)
    (first, _), *_ = outbox.after(0, 2)
    outbox.remove([first])
    outbox.close()
    again = Outbox(tmp_path / "outbox")
    assert len(again) == 4
    assert [entry for _, entry in again.after(0, 100)] == entries[1:]
    again.close()


def test_a_sender_of_release_0_7_is_never_evicted(tmp_path, monkeypatch):
    monkeypatch.setattr("tallyring._outbox.file_lock.FROZEN_S", 0)
    old_claim = "PRAGMA journal_mode = OFF; BEGIN IMMEDIATE"
    with (
        closing(Outbox(tmp_path / "outbox")) as new,
        closing(sqlite3.connect(tmp_path / "outbox-lock", timeout=0)) as old,
    ):
        assert new.claim()
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            old.executescript(old_claim)
        new.release()
        old.executescript(old_claim)
        assert [new.claim() for _ in range(3)] == [False] * 3
        old.close()
        assert new.claim()


async def test_a_sender_renews_its_claim_while_it_waits_for_a_response(tmp_path):
    renewals = set()

    def renewal_count():
        renewals.add((tmp_path / "outbox-lock").stat().st_mtime_ns)
        return len(renewals)

    async def send(entries, _guard, **_):
        if entries:
            await eventually(renewal_count, equals=3)
        return [Written(member=entry.member) for entry in entries]

    background = Background(tallyring.TallyringError)
    sender = Delivery(background, send, path=tmp_path / "outbox", timeout_s=100)
    await sender.put([Entry("b", "ann", add=1)])
    await sender.close()
    background.join()
    assert len(renewals) == 3


def test_an_outbox_on_a_full_disk_says_so(tmp_path: Path) -> None:
    file = tmp_path / "outbox"
    refuse(file, "INSERT")
    outbox = Outbox(file)
    with pytest.raises(tallyring.TallyringError, match="cannot be written: the disk is full"):
        outbox.put([Entry("b", "ann", add=1)])
    assert len(outbox) == 0
    outbox.close()


@asynccontextmanager
async def delivery(refused: Sequence[Refused] = ()) -> AsyncIterator[tuple[Delivery, Requests]]:
    """A delivery, and what it sends. The first entries are refused so, all others taken."""
    requests, left = Requests(), list(refused)

    async def send(given: Sequence[Entry], _guard: object, **_: bool) -> list[Written | Refused]:
        requests.append(list(given))
        return [left.pop(0) if left else Written(member=entry.member) for entry in given]

    background = Background(tallyring.TallyringError)
    made = Delivery(background, send)
    yield made, requests
    await made.close()
    background.join()


async def test_an_unlike_waits_for_a_like_that_is_refused_for_now() -> None:
    like = Entry("likes", "clip", actor="ann")
    unlike = Entry("likes", "clip", actor="ann", present=False)
    others = [Entry("likes", "clip", actor="bob")] * BATCH
    for between, first in (
        (others[:1], [[like, others[0]]]),
        (others, [[like, *others[1:]], others[:1]]),  # the unlike is in the next batch
    ):
        async with delivery([BUSY]) as (made, requests):
            await made.put([like, *between, unlike])
            await made.flush()
        assert requests == [*first, [like], [unlike]]


async def test_an_entry_is_sent_though_who_put_it_was_cancelled() -> None:
    entry = Entry("b", "ann", add=1)
    async with delivery() as (made, requests), asyncio.TaskGroup() as group:
        putting = group.create_task(made.put([entry]))
        await asyncio.sleep(0)  # it has begun
        putting.cancel()
        await eventually(lambda: requests == [[entry]])
    assert putting.cancelled()


async def test_close_interrupts_on_late_without_handing_back_accepted_entries():
    called, refused = asyncio.Event(), []

    async def send(entries, _guard, **_):
        return [Written(member=entry.member, late=["day:2040-01-01"]) for entry in entries]

    async def on_late(_entry, _written):
        called.set()
        await asyncio.Event().wait()

    background = Background(tallyring.TallyringError)
    sender = Delivery(
        background, send, on_late=on_late, on_refused=lambda *it: refused.append(it), timeout_s=0
    )
    await sender.put([Entry("b", "ann", add=1), Entry("b", "bob", add=1)])
    await called.wait()
    await sender.close()
    background.join()
    assert refused == []
