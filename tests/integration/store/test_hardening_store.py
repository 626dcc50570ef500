"""Cells at the ends of 64 bits, which only a faulty peer writes, stop no agent."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from agent.boards.definition import Definition, check
from agent.boards.due_marks import DueMark
from agent.boards.rules.counting import BoardEntries
from agent.boards.windows.retention_marks import cell_of
from agent.boards.windows.series import Window
from agent.crdt import hybrid_clock, hyperloglog
from agent.crdt.cell import Row
from agent.crdt.slot import Kind, slot_of_one, slot_of_replica
from agent.crdt.space import RING_SPACE
from agent.entry import Entry
from agent.errors import Unavailable
from agent.gossip import frame
from agent.gossip.wire import pack_request, read_request
from agent.limits import COUNTER_SLOT_MAX, INCARNATIONS_MAX, INT64_MAX
from agent.repair.recount import recount
from agent.replica.board_changes import Define
from agent.replica.collection import SetRetentionMarks
from agent.replica.entries import Write
from agent.replica.exchange import Boot, Chunk, ChunkLimits, PeerView, Sender, build_request
from agent.replica.operation import Merged, Written
from agent.replica.received import Import, Merge
from agent.replica.ring_changes import Announce
from agent.store.committer import Commit, Committer
from agent.store.identity import Identity
from agent.store.schema import open_reader
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.file_damage import edit

NOW_MS = 1_800_000_000_000


@pytest.fixture
def committer(tmp_path: Path) -> Iterator[Committer]:
    with closing(SqliteStore(tmp_path / "t.db", Identity("ring", "eu", "eu", 5, 50))) as store:
        yield Committer(store, lambda _now_ms, inc: (inc + 1, inc + 1))


def merge(*rows: Row) -> Merge:
    return Merge("us", Chunk(log=9, start=0, to=len(rows), head=False, rows=rows), None)


def write(board: str, entry: Entry) -> Write:
    return Write((BoardEntries(board, [entry], range(1)),))


def scores(commit: Commit) -> list[int]:
    """The score after the only entry of each write."""
    answers = [answer for answer in commit.answers if isinstance(answer, Written)]
    return [entry["all"] for answer in answers for group in answer.scores for entry in group]


def test_a_register_at_the_end_of_time_can_still_be_written(committer: Committer) -> None:
    committer.run([Define("b", check(Definition(rule="latest", ties="member")))], NOW_MS)
    space = committer.state.catalog.board("b").space
    row = Row(space, b"m", slot_of_one(Kind.LATEST), hybrid_clock.LATEST, 7, b"", 99, 1)
    assert committer.run([merge(row)], NOW_MS).answers == [Merged(True, 1)]
    higher, lower = (committer.run([write("b", Entry("m", score=n))], NOW_MS) for n in (8, 3))
    assert scores(higher) == [8]
    assert scores(lower) == [8]  # of equal times the higher score


def test_a_flag_beside_registers_stops_no_merge(committer: Committer) -> None:
    """Both are counted, in whatever order they come."""
    committer.run([Define("b", check(Definition(rule="unique")))], NOW_MS)
    space = committer.state.catalog.board("b").space
    flag = Row(space, b"m", bytes([Kind.FLAG]) + b"x", 1, 0, b"", 66, 1)
    assert committer.run([merge(flag)], NOW_MS).answers == [Merged(True, 1)]
    assert scores(committer.run([write("b", Entry("m", actor="v"))], NOW_MS)) == [1]


def test_a_total_beyond_64_bits_is_stored_exactly_and_shown_cut(
    committer: Committer, tmp_path: Path
) -> None:
    board = committer.state.catalog.board("counters")
    space = board.space
    rows = [
        Row(space, b"m", slot_of_replica(Kind.UP, 100 + n), COUNTER_SLOT_MAX, 0, b"", 100 + n, 1)
        for n in range(129)
    ]
    assert committer.run([merge(*rows)], NOW_MS).answers == [Merged(True, 129)]
    assert scores(committer.run([write("counters", Entry("other", add=1))], NOW_MS)) == [1]
    assert scores(committer.run([write("counters", Entry("m", add=-1))], NOW_MS)) == [INT64_MAX - 1]
    taken = [row._replace(slot=b"-" + row.slot[1:]) for row in rows]
    assert committer.run([merge(*taken[:100])], NOW_MS).answers == [Merged(True, 100)]
    store = committer._store
    assert isinstance(store, SqliteStore)
    store.flush()
    with closing(open_reader(tmp_path / "t.db")) as file, store.snapshot(file) as snapshot:
        total = snapshot.totals_of([(space, b"m")])[space, b"m"]
        assert total.score == 29 * COUNTER_SLOT_MAX - 1
        assert not recount(snapshot)
    assert committer.run([merge(*taken)], NOW_MS).answers == [Merged(True, 29)]
    assert scores(committer.run([write("counters", Entry("m", add=2))], NOW_MS)) == [1]


def test_more_incarnations_than_a_message_holds_stop_no_exchange(
    committer: Committer, tmp_path: Path
) -> None:
    committer.run([Announce("eu", "http://eu")], NOW_MS)
    wrong = Row(b"x", b"m", slot_of_replica(Kind.UP, 9), INT64_MAX, 0, b"", 9, 1)
    committer.run([merge(wrong)], NOW_MS)
    assert [its.row.value for its in committer._store.state().aside.values()] == [wrong.value]
    for start in (100, 40_000):  # two peers, each with as many as it may tell of
        claims = {start + inc: 7 for inc in range(INCARNATIONS_MAX)}
        committer.run([Merge("us", Chunk(start, 0, 1, True, (), {}), claims)], NOW_MS)
    store = committer._store
    assert isinstance(store, SqliteStore)
    store.flush()
    with closing(open_reader(tmp_path / "t.db")) as file, store.snapshot(file) as snapshot:
        assert len(snapshot.vv) == INCARNATIONS_MAX
        assert snapshot.vv[5] == committer.state.seq == 2, "its own is always among them"
        me = Sender("eu", 5, 50, Boot(1, 1))
        request = build_request(snapshot, me, 0, PeerView(), {}, ChunkLimits())
    said = frame.Call(frame.Kind.EXCHANGE, "r", 1, me, pack_request(request))
    call = frame.unpack_call(frame.Frame(b"TR\x02\0", b"", frame.pack_call(said)))
    assert len(read_request(call).vv or ()) == INCARNATIONS_MAX


def test_a_mark_at_the_end_of_64_bits_is_not_counted_on(committer: Committer) -> None:
    series = committer.state.catalog.board("counters").counted[0].marks
    window = Window("day:2026-11-30", "day", NOW_MS - 1, NOW_MS)
    key, (major, _, body) = cell_of(Kind.CLOSE, series, "eu", window)
    committer.run([merge(Row(*key, major, INT64_MAX, body, 99, 1))], NOW_MS)
    committer.run([SetRetentionMarks((DueMark(Kind.CLOSE, series, window, again=True),))], NOW_MS)
    store = committer._store
    assert isinstance(store, SqliteStore)
    store.flush()


def test_a_new_version_is_not_told_as_a_retired_incarnation(committer: Committer) -> None:
    committer.run([Announce("eu", "http://eu", "1.0")], NOW_MS)
    assert not Announce("eu", "http://eu", "1.0").writes(committer.state)
    assert Announce("eu", "http://eu", "1.1").writes(committer.state)


def test_a_damaged_cell_refuses_the_writes_of_its_member_alone(
    committer: Committer, tmp_path: Path
) -> None:
    members = ["a", "b", "hot", "c", "d"]
    writes = [write("counters", Entry(member, add=1)) for member in members]
    committer.run(writes, NOW_MS)
    store = committer._store
    assert isinstance(store, SqliteStore)
    store.flush()
    edit(tmp_path / "t.db", "UPDATE cells SET major = major + 1 WHERE member = ?", b"hot")
    commit = committer.run(writes, NOW_MS)
    refused = [isinstance(answer, Unavailable) for answer in commit.answers]
    assert refused == [member == "hot" for member in members]
    assert [member for _, member, _ in commit.damaged] == [b"hot"]
    scores = [answer.scores for answer in commit.answers if isinstance(answer, Written)]
    assert scores == [([{"all": 2}],)] * 4


def test_an_incarnation_that_no_table_can_hold_stops_no_flush(committer: Committer) -> None:
    slot = slot_of_replica(Kind.INCARNATION, 2**64 - 1)
    committer.run([merge(Row(RING_SPACE, b"us", slot, 1, 1, b"", 6, 1))], NOW_MS)
    store = committer._store
    assert isinstance(store, SqliteStore)
    store.flush()
    assert store.state().aside


def test_visitors_of_an_imported_file_count_once(committer: Committer) -> None:
    """Also where the ring has never heard of the incarnation that counted them."""
    committer.run([Define("visits", check(Definition(rule="unique")))], NOW_MS)
    space, cells = (
        committer.state.catalog.board("visits").space,
        dict[bytes, tuple[int, int, bytes]](),
    )
    visitors = [f"v{number}" for number in range(1_000)]
    for visitor in visitors:
        segment, index, rank = hyperloglog.place(visitor.encode())
        slot = slot_of_replica(Kind.HLL, 777, segment.to_bytes(2))
        cells[slot] = hyperloglog.offer(cells.get(slot), index, rank) or cells[slot]
    rows = [Row(space, b"m", slot, *value, 777, 9) for slot, value in cells.items()]
    committer.run([Import(tuple(rows))], NOW_MS)

    def visit(some: list[str]) -> int:
        entries = [Entry("m", actor=visitor) for visitor in some]
        group = BoardEntries("visits", entries, range(len(entries)))
        (answer,) = committer.run([Write((group,))], NOW_MS).answers
        assert isinstance(answer, Written)
        return answer.scores[0][-1]["all"]

    before = visit(visitors[:1])
    assert visit(visitors[:500]) == before
    assert visit(visitors[500:]) == before
