"""An agent keeps its incarnation only if its file, token and machine all agree."""

from __future__ import annotations

from dataclasses import replace

import pytest

from agent.boards.definition import Definition
from agent.crdt.member_status import Status
from agent.errors import ExchangeRefused
from agent.replica.exchange import Boot
from agent.replica.membership import Cause, Confirmation, Retirement, Ring
from agent.startup.identity import (
    Answer,
    Evidence,
    RunningCopy,
    decide,
    peers_to_ask,
    removed_by,
    running_copy,
    was_set_back,
    why_retired,
)
from agent.store.identity import Identity, LastProcess
from agent.store.token import Token
from tests.unit.core_agents import three

KNOWN = Retirement(Cause.BEHIND, "a peer knows more of it")
SILENT = ExchangeRefused("unreachable", "no answer")
LIFE = LastProcess(
    inc=50, log=7, boot=3, nonce=33, clean=True, retired_because=None, seq=60, lsn=90
)
CONFIRMED = Confirmation(seen=60, boot=Boot(3, 33), newest_inc=50, read_to=90, status=Status.ACTIVE)
GOOD = Evidence(
    life=LIFE,
    file="inode",
    token=Token(7, 3, "inode"),
    identity_marker=(7, 3),
    boot=Boot(4, 44),
    answers={"us": CONFIRMED, "ap": replace(CONFIRMED, seen=12, read_to=0, boot=Boot(0, 0))},
)


def with_answer(**changes: object) -> Evidence:
    return replace(GOOD, answers={"us": replace(CONFIRMED, **changes)})  # type: ignore[arg-type]


def test_an_identity_is_kept_where_everything_agrees() -> None:
    assert why_retired(GOOD) is None
    assert why_retired(replace(GOOD, identity_marker=None)) is None, "a flushed Redis says nothing"
    assert why_retired(replace(GOOD, answers={})) is None, "the first agent has nobody else to ask"
    assert why_retired(with_answer(boot=Boot(4, 44))) is None, "my own question was heard before"


@pytest.mark.parametrize(
    ("evidence", "why"),
    [
        (replace(GOOD, life=replace(LIFE, clean=False)), "shut down cleanly"),
        (replace(GOOD, life=replace(LIFE, retired_because=KNOWN)), KNOWN.detail),
        (replace(GOOD, token=None), "no identity token"),
        (replace(GOOD, token=Token(7, 4, "inode")), "different database"),
        (replace(GOOD, token=Token(8, 3, "inode")), "different database"),
        (replace(GOOD, token=Token(7, 3, "other")), "is a copy"),
        (replace(GOOD, may_have_misread=True), "may have misread"),
        (replace(GOOD, identity_marker=None, answers={}), "no peer or Redis"),
        (replace(GOOD, identity_marker=(7, 4)), "Redis was last used"),
        (replace(GOOD, identity_marker=(8, 3)), "Redis was last used"),
        (replace(GOOD, answers={"us": SILENT}), "us did not confirm the incarnation: no answer"),
        (with_answer(seen=61), "us has commit 61, but this database ends at 60"),
        (with_answer(read_to=91), "us has read the log up to 91, but this database ends at 90"),
        (with_answer(boot=Boot(4, 99)), "us has seen boot 4, but this database ends at 3"),
        (with_answer(boot=Boot(5, 1)), "us has seen boot 5, but this database ends at 3"),
        (with_answer(boot=Boot(3, 34)), "us has seen another process with boot 3"),
        (with_answer(newest_inc=51), "us knows a newer incarnation"),
    ],
)
def test_whatever_does_not_agree_retires_it(evidence: Evidence, why: str) -> None:
    retirement = why_retired(evidence)
    assert retirement is not None
    assert why in retirement.detail


def test_an_identity_is_kept_where_the_process_died_and_the_machine_did_not() -> None:
    token = Token(7, 3, "inode", "system 1")
    killed = replace(GOOD, life=replace(LIFE, clean=False), token=token, system="system 1")
    assert why_retired(killed) is None
    for other, why in (
        (replace(killed, system="system 2"), "shut down cleanly"),
        (replace(killed, system="", token=replace(token, system="")), "shut down cleanly"),
        (replace(killed, may_lack_commits=True), "shut down cleanly"),
        (replace(killed, answers={}), "shut down cleanly"),
        (replace(killed, answers={"us": SILENT}), "shut down cleanly"),
        (
            replace(killed, answers={**GOOD.answers, "z": SILENT}),
            "z did not confirm the incarnation",
        ),
        (replace(killed, file="other"), "is a copy"),
        (replace(killed, life=replace(killed.life, seq=59)), "has commit 60"),
    ):
        assert why in str(why_retired(other))


def identity_above(inc: int) -> Identity:
    return Identity("ring", "eu", "region", inc + 1, 77)


def test_the_first_process_of_a_file_brings_an_identity_newer_than_any_that_a_peer_knows() -> None:
    new = replace(LIFE, boot=0, nonce=0, clean=False, seq=0, lsn=0)
    first = replace(GOOD, life=new, token=None, identity_marker=(7, 9))
    assert decide(first, identity_above) == (77, None, 3, 51, False)
    ahead = replace(first, answers=with_answer(newest_inc=90).answers)
    assert decide(ahead, identity_above).new_inc == 91


def test_a_process_that_can_not_go_on_begins_a_new_log_at_once() -> None:
    assert decide(GOOD, identity_above) == (None, None, 3, None, False)
    copied = decide(replace(GOOD, file="other"), identity_above)
    assert copied == (77, Retirement(Cause.FILE, "the database is a copy"), 3, None, False)
    assert decide(with_answer(seen=61), identity_above).incomplete


def test_a_starting_agent_asks_its_peers_else_its_seeds_and_whoever_has_its_old_address() -> None:
    state = three(Definition(rule="sum"), names="ab")[0].state
    assert peers_to_ask(state.ring, "a", "http://a", ["http://seed"]) == {"http://b": "b"}
    moved = peers_to_ask(state.ring, "a", "http://new", ["http://seed"])
    assert moved == {"http://b": "b", "http://a": ""}
    seeds = ["http://seed", "http://new"]
    assert peers_to_ask(Ring(), "new", "http://new", seeds) == {"http://seed": "http://seed"}


def test_a_running_copy_is_found_by_its_refusal_and_by_what_peers_heard() -> None:
    def copy(answer: Answer) -> RunningCopy | None:
        return running_copy([SILENT, CONFIRMED, answer], "eu", "http://eu")

    assert copy(CONFIRMED) is None
    assert copy(replace(CONFIRMED, other_url="http://eu")) is None, "its last process"
    assert copy(replace(CONFIRMED, other_url="http://copy")) == ("http://copy", False)
    about = ("eu", 9, "http://copy")
    assert copy(ExchangeRefused("fork", "", about=about, proven=True)) == ("http://copy", True)
    assert copy(ExchangeRefused("fork", "", about=about)) is None, "anybody may have said so"


def test_one_member_that_knows_of_the_removal_is_enough() -> None:
    assert removed_by(GOOD.answers) == ""
    removed = replace(CONFIRMED, status=Status.REMOVED)
    assert removed_by({"us": SILENT, "ap": CONFIRMED, "uk": removed}) == "uk"


def test_only_what_shows_that_writes_are_missing_makes_a_file_incomplete() -> None:
    assert not was_set_back(GOOD)
    killed = replace(GOOD, life=replace(LIFE, clean=False))
    for silent in (killed, replace(GOOD, token=None), replace(GOOD, answers={"us": SILENT})):
        assert why_retired(silent)
        assert not was_set_back(silent)
    for ahead in (
        with_answer(seen=61),
        with_answer(read_to=91),
        with_answer(boot=Boot(4, 99)),
        replace(GOOD, token=Token(7, 4, "inode")),
        replace(GOOD, identity_marker=(7, 4)),
    ):
        assert was_set_back(ahead)
