"""Bans and erasures that are loaded at startup equal those that were built change by change."""

from __future__ import annotations

from contextlib import closing
from hashlib import blake2b
from random import Random

from agent.boards import bans as bans_module
from agent.boards.bans import FOREVER_MS, Bans, ban_key, history_key
from agent.boards.erasures import confirmation_cell, key_cell, tombstone_cell
from agent.crdt.cell import Row
from agent.crdt.fingerprint import fingerprint
from agent.crdt.space import BANS_SPACE, ERASED_SPACE
from agent.limits import INT64_MAX
from agent.store.own_spaces import impossible_in, load_bans, load_erasures
from agent.store.runs import Runs
from agent.store.schema import open_writer


def database(folder, rows):
    db = open_writer(folder / "own.db")
    db.execute("BEGIN")
    run = Runs(db).add(rows[0].space)
    cells = [(run, *row[1:], lsn, fingerprint(row)) for lsn, row in enumerate(rows, 1)]
    db.executemany("REPLACE INTO cells VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", cells)
    return closing(db)


def row(key, major, minor=0, body=b""):
    return Row(*key, major, minor, body, 1, 1)


def test_loaded_and_changed_bans_equal_a_plain_model(tmp_path, monkeypatch):
    monkeypatch.setattr(bans_module, "index_of", lambda member: member[-1] % 3 * 32_767)
    random, rows, active = Random(1), [], {}
    names = [b"m%d" % number for number in range(150)]
    for length in range(1, 1_000):
        place = random.choice(names), random.choice(["", "a", "b"])
        until_ms = random.choice([FOREVER_MS, random.randrange(1, 100)])
        rows += [row(ban_key(*place), length, until_ms), row(history_key(*place, 1, "eu"), 1, 1)]
        active[place] = until_ms
        if length % 2 == 0:
            del active[place]
    with database(tmp_path, rows) as db:
        loaded = load_bans(db)
    hidden = sorted({member for member, board in active if board in ("", "a")})
    digests = [int.from_bytes(blake2b(name, digest_size=32).digest()) for name in hidden]
    for bans in (loaded, Bans().with_rows(rows)):
        assert (bans.standing, len(bans)) == (len(active), len({name for name, _ in active}))
        assert sorted(bans.hidden("a")) == sorted(n for n in names if bans.hides(n, "a")) == hidden
        assert bans.hidden_sum("a") == sum(digests)
        for now_ms in (0, 1, 50, 100):
            assert set(bans.over(now_ms)) == {at for at, ms in active.items() if ms <= now_ms}
        lifted = bans.with_rows(row(ban_key(*place), 1_000) for place in active)
        assert (lifted.standing, len(lifted), lifted.hidden(""), lifted.over(100)) == (0, 0, [], [])
        assert sorted(bans.hidden("a")) == hidden


def test_erasures_are_loaded_in_every_stage(tmp_path):
    random = Random(1)
    finished = [bytes(16), b"\xff" * 16, *(b"ke" + random.randbytes(14) for _ in range(50))]
    named, announced, impossible = (b"ke" + random.randbytes(14) for _ in range(3))
    key, value = key_cell(b"k" * 16)
    rows = [row(key, *value), row(tombstone_cell(named), 1, 7, b"ann")]
    rows += [row(tombstone_cell(id_), 2, 7) for id_ in finished]
    rows += [row(confirmation_cell(id_, "eu"), 1, 8) for id_ in (*finished, named, announced)]
    rows += [row(tombstone_cell(impossible), 2, INT64_MAX)]
    with database(tmp_path, rows) as db:
        erased = load_erasures(db)
        assert impossible_in(db, ERASED_SPACE) == [tombstone_cell(impossible)]
    assert [each.id for each in erased.all()] == sorted([*finished, named])
    assert (len(erased), erased.keys) == (len(finished) + 1, {b"k" * 16})
    assert [*erased.unfinished()] == [(named, 7, b"ann", {"eu": 8})]
    assert erased.unconfirmed(["eu", "us"]) == {"us": 1}
    later = erased.with_rows([row(tombstone_cell(announced), 1, 7, b"bob")])
    assert sorted(later.ripe(["eu"])) == sorted([named, announced])


def test_impossible_bans_are_found_and_not_loaded(tmp_path):
    rows = [row(ban_key(b"ann", ""), 1, FOREVER_MS), row(ban_key(b"bob", ""), INT64_MAX)]
    with database(tmp_path, rows) as db:
        assert impossible_in(db, BANS_SPACE) == [ban_key(b"bob", "")]
        assert load_bans(db).hidden("") == [b"ann"]
