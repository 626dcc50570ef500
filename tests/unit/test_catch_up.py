"""The choice of a source, the size of responses, skipped spans and omitted slots."""

from dataclasses import replace
from random import Random

import pytest

from agent.boards.windows.record_buckets import keys_space
from agent.crdt import idempotency_record
from agent.crdt.cell import Row
from agent.crdt.slot import Kind, slot_of_key
from agent.crdt.space import NO_SHAPE
from agent.replica import exchange
from agent.replica.catch_up import Progress, Transfer, awaited_peer, next_chunks
from agent.replica.exchange import Chunk, PeerView, Reply, Request
from agent.replica.implied import counters_of
from agent.replica.log_stamps import LogStamps
from tests.unit.test_exchange import EU, LIMITS, US, Snapshot, chunk_of, row


def part(start, to, newest=1_000):
    return Chunk(1, start, to, to == newest, (), newest=newest)


def two_backlogs():
    peers = {"eu": Transfer(), "us": Transfer()}
    peers["eu"].advance(part(0, 10), 100.0)
    peers["us"].advance(part(0, 20), 100.1)
    return peers


def awaited(peers, now_s):
    return [awaited_peer(each, peers, now_s) for each in peers.values()]


def test_the_first_source_is_kept_until_it_ends_fails_or_stalls():
    assert awaited(two_backlogs(), 101) == ["", "eu"]
    assert awaited(two_backlogs(), 106) == ["", ""]
    ended, failed, growing = two_backlogs(), two_backlogs(), two_backlogs()
    ended["eu"].advance(part(10, 1_000), 101)
    assert awaited(ended, 101) == ["", ""]
    failed["eu"].interrupt()
    assert awaited(failed, 101) == ["us", ""]
    growing["eu"].advance(part(10, 20, newest=1_100), 105)
    assert awaited(growing, 106) == ["", ""]


def test_a_live_peer_does_not_wait():
    peers = {**two_backlogs(), "live": Transfer()}
    peers["live"].advance(part(0, 1_000), 99)
    peers["live"].advance(part(1_000, 1_010, newest=9_000), 101)
    assert awaited(peers, 102) == ["", "eu", ""]


@pytest.mark.parametrize("read_to", [300, 900])
def test_a_transfer_resumes_from_its_source_after_a_failure(read_to):
    peers = two_backlogs()
    peers["eu"].advance(part(10, read_to), 101)
    peers["eu"].interrupt()
    peers["us"].advance(part(20, 30), 102)
    assert awaited(peers, 102) == ["", ""]
    peers["eu"].advance(part(read_to, read_to + 10), 103)
    assert awaited(peers, 103) == ["", "eu"]


def test_the_remaining_time_allows_for_new_writes():
    transfer = Transfer()
    transfer.advance(part(0, 100), 0)
    assert transfer.progress(0) == Progress(10, None, "")
    transfer.advance(part(100, 300, newest=1_100), 1)
    assert transfer.progress(1) == Progress(27, 8, "")
    assert transfer.progress(60) is None


@pytest.mark.parametrize(
    ("received", "took_s", "expected"), [(1, 0.3, 4), (4, 0.5, 8), (8, 5, 4), (1, 9, 1)]
)
def test_a_response_is_sized_for_its_link(received, took_s, expected):
    reply = Reply(US, b"", None, part(0, 1), None, 0, more=(part(1, 2),) * (received - 1))
    assert next_chunks(Request(EU, b"", None, b"", None), reply, took_s, 10) == expected


@pytest.mark.parametrize(
    ("chunks", "ranges"), [(0, [(0, 0)]), (2, [(0, 2), (2, 4)]), (8, [(0, 2), (2, 4), (4, 5)])]
)
def test_a_reply_has_the_requested_consecutive_chunks(chunks, ranges):
    limits, log = replace(LIMITS, rows_max=2), Snapshot({n: row(n, seq=n) for n in range(1, 6)})
    request = exchange.build_request(Snapshot(), US, EU.log, PeerView(), {}, limits, chunks)
    reply = exchange.build_reply(log, EU, request, PeerView(), {}, 0, limits)
    assert [(chunk.start, chunk.to) for chunk in reply.chunks] == ranges
    assert reply.head == (chunks == 8)


def test_only_slots_that_a_sent_record_yields_are_omitted():
    value = idempotency_record.pack((1, 1, bytes(8), 0, [(NO_SHAPE, "all", 5, 5, 1)]))
    record = Row(keys_space("b", 1, 0), b"m", slot_of_key(Kind.RECORD, b"k", 1), *value, 1, 1)
    (slot,) = counters_of(record)
    slot, higher = slot._replace(seq=2), slot._replace(major=6, seq=2)
    assert chunk_of(Snapshot({1: record, 2: slot})).rows == (record,)
    assert chunk_of(Snapshot({1: record, 2: higher})).rows == (record, higher)
    assert chunk_of(Snapshot({2: slot})).rows == (slot,)
    impossible = record._replace(minor=2**62)  # 0.1.0 stored such values
    assert chunk_of(Snapshot({1: impossible, 2: slot})).rows == (impossible, slot)


def test_covered_spans_are_skipped_without_scanning():
    rows = [row(n, seq=n) for n in range(1, 5_001)]
    log = Snapshot(dict(enumerate(rows, 1)))
    log.stamps.add(0, 5_000, rows, 0, 0)
    chunk = chunk_of(log, covered={1: 4_999}, scanned_max=600)
    assert (chunk.head, chunk.rows) == (True, (rows[-1],))


@pytest.mark.parametrize("seed", range(20))
def test_no_uncovered_entry_is_skipped(seed):
    random, stamps, log = Random(seed), LogStamps(3, 8), []
    for _ in range(40):
        log += [(9, 1)] * (random.random() < 0.1)  # written without a commit
        rows = [
            row(0, random.randint(1, 2), random.randint(1, 50)) for _ in range(random.randrange(6))
        ]
        start, seq = len(log), random.randint(1, 50)
        log += [(each.inc, each.seq) for each in rows] + [(1, seq)] * random.randrange(3)
        stamps.add(start, len(log), rows, 1, seq)
        low, high = sorted(random.choices(range(len(log) + 1), k=2))
        ranges = stamps.uncovered(low, high, {1: 45, 2: 48}, 5)
        scanned = [lsn for first, last in ranges for lsn in range(first, last)]
        needed = {at for at in range(low, high) if log[at][1] > {1: 45, 2: 48, 9: 0}[log[at][0]]}
        assert scanned == sorted(set(scanned))
        assert needed <= set(scanned) <= set(range(low, high))
