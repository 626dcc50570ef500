"""`ring add` and `ring rotate-secret` check their files, and say what to do next."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from agent.boards.erasures import Erasures
from agent.crdt.cell import Row
from agent.crdt.member_status import Status
from agent.errors import ExchangeRefused
from agent.gossip import frame
from agent.gossip.ring_secret import name_of_secret, read_secrets
from agent.gossip.roster import Seat, unpack_roster
from agent.repair.cell_repair import log_fields
from agent.repair.page_compare import Pair
from agent.replica.exchange import Boot, Sender
from agent.replica.membership import (
    Cause,
    Confirmation,
    Retirement,
    pack_retirement,
    unpack_retirement,
)
from agent.startup.identity import Evidence, why_retired
from agent.store.identity import LastProcess
from agent.store.token import Token
from cluster.commands.common.api import _problem
from cluster.commands.ring.commands import ring
from tests.simulator.__main__ import simulate

OLD = b"the secret of old, long enough"
NEW = b"the new secret, long enough too"
MARK = b"# new: " + name_of_secret(NEW).encode()
LIFE = LastProcess(inc=9, log=5, boot=3, nonce=8, clean=True, retired_because=None, seq=10, lsn=20)
GOOD = Confirmation(10, Boot(3, 8), 9, 20, Status.ACTIVE)


# --- rotating the secret ----------------------------------------------------------------


def rotate(file: Path, *arguments: str) -> Result:
    return CliRunner().invoke(ring, ["rotate-secret", "--secret-file", str(file), *arguments])


def test_rotation_through_a_link_changes_the_shared_file(tmp_path):
    (shared := tmp_path / "ring.secret").write_bytes(OLD + b"\n")
    (link := tmp_path / "link").symlink_to(shared)
    assert rotate(link, "--step", "add").exit_code == 0
    assert link.is_symlink()
    assert shared.read_bytes() != OLD + b"\n"


def test_a_secret_is_added_and_switched_to(tmp_path: Path) -> None:
    file, new = tmp_path / "ring.secret", tmp_path / "new"
    file.write_bytes(OLD + b"\n")
    new.write_bytes(NEW + b"\n")
    file.chmod(0o640)
    agent = 65534 if os.geteuid() == 0 else os.getuid()
    os.chown(file, agent, -1)
    assert rotate(file, "--step", "add", "--new-from", str(new), "--dry-run").exit_code == 0
    assert file.read_bytes() == OLD + b"\n"
    for _ in range(2):  # a step that is given again does nothing
        said = rotate(file, "--step", "add", "--new-from", str(new))
        assert said.exit_code == 0, said.output
        assert file.read_bytes().split(b"\n") == [MARK, OLD, NEW, b""]
    for to in ((), (), ("--to", name_of_secret(NEW))):
        said = rotate(file, "--step", "switch", *to)
        assert said.exit_code == 0, said.output
        assert file.read_bytes().split(b"\n") == [MARK, NEW, OLD, b""]
    again = rotate(file, "--step", "switch")
    assert f"already signing with {name_of_secret(NEW)}" in again.output
    assert read_secrets(file) == (NEW, OLD)
    status = file.stat()
    assert (status.st_uid, status.st_mode & 0o777) == (agent, 0o640), "the agent can read it"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["new", "ring.secret"]


def test_a_fresh_secret_is_long_and_is_added_once(tmp_path: Path) -> None:
    file = tmp_path / "ring.secret"
    file.write_bytes(OLD)
    assert rotate(file, "--step", "add").exit_code == 0
    held, (_, new) = file.read_bytes(), read_secrets(file)
    assert len(new) == 64
    again = rotate(file, "--step", "add")
    assert (again.exit_code, file.read_bytes()) == (0, held)
    assert f"already contains the new secret {name_of_secret(new)}" in again.output


@pytest.mark.parametrize(
    "theirs",
    [(NEW,), (OLD, NEW), (NEW, OLD), (MARK, OLD, NEW), (MARK, NEW, OLD)],
)
def test_the_new_secret_of_another_machine_is_taken(
    tmp_path: Path, theirs: tuple[bytes, ...]
) -> None:
    file, new = tmp_path / "ring.secret", tmp_path / "new"
    file.write_bytes(OLD)
    new.write_bytes(b"\n".join(theirs))
    said = rotate(file, "--step", "add", "--new-from", str(new))
    assert f"the new secret {name_of_secret(NEW)} is from {new}" in said.output
    assert file.read_bytes().split(b"\n") == [MARK, OLD, NEW, b""]
    new.write_bytes(OLD)  # a copy that is of before
    assert rotate(file, "--step", "add", "--new-from", str(new)).exit_code == 0
    assert file.read_bytes().split(b"\n") == [MARK, OLD, NEW, b""]
    new.write_bytes(b"the third one, long enough too")
    refused = rotate(file, "--step", "add", "--new-from", str(new))
    assert (refused.exit_code, "a second secret" in refused.output) == (1, True)


def test_a_file_that_was_made_by_hand_needs_the_name_of_the_new_one(tmp_path: Path) -> None:
    file = tmp_path / "ring.secret"
    file.write_bytes(NEW + b"\n" + OLD)
    refused = rotate(file, "--step", "switch")
    assert (refused.exit_code, "does not mark" in refused.output) == (1, True)
    assert rotate(file, "--step", "add").exit_code == 1
    assert file.read_bytes() == NEW + b"\n" + OLD
    assert rotate(file, "--step", "switch", "--to", name_of_secret(OLD)).exit_code == 0
    assert read_secrets(file) == (OLD, NEW)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("--step", "switch"), "--step add first"),
        (("--step", "switch", "--to", "abc"), "no secret abc"),
        (("--step", "switch", "--new-from", "x"), "requires --step add"),
        (("--step", "add", "--new-from", "/nowhere/new"), "/nowhere/new"),
    ],
)
def test_a_wrong_step_changes_nothing(
    tmp_path: Path, arguments: tuple[str, ...], says: str
) -> None:
    file = tmp_path / "ring.secret"
    file.write_bytes(OLD)
    result = rotate(file, *arguments)
    assert (result.exit_code, file.read_bytes()) == (1, OLD)
    assert says in result.output


# --- adding an agent --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "more", "says"),
    [
        ("no name", (), "agent.name"),
        ("ap", ("--listen", "7401"), "HOST:PORT"),
        ("ap", ("--data-dir", "."), "is not empty"),
        ("ap", ("--config", "ring.secret"), "already exists"),
        ("ap", (), "--seed"),
    ],
)
def test_an_agent_that_can_t_be_is_not_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, more: tuple[str, ...], says: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "ring.secret").write_bytes(OLD)
    line = ["add", name, "--seed", "http://127.0.0.1:1", "--secret-file", "ring.secret"]
    result = CliRunner().invoke(ring, [*line, "--ring", "r", "--region", "ap", *more])
    assert result.exit_code == 1, result.output
    assert says in result.output
    assert [path.name for path in tmp_path.iterdir()] == ["ring.secret"]


# --- words ---------------------------------------------------------------------------------


def test_hints_of_the_api_are_in_the_command_line_s_words() -> None:
    hint = "define it with PUT /v1/boards/{board}; a new definition may still be on its way"
    problem = {"code": "unknown_board", "detail": "no", "hint": hint}
    error = _problem(404, problem)
    assert error.hint.startswith("define it with 'tallyring board define';")
    assert error.document["hint"] == hint
    conflict = _problem(409, {"hint": "loses nothing; force removes it all the same"})
    assert conflict.hint == "loses nothing; --force removes it all the same"


def test_a_write_is_called_in_the_log_as_everywhere() -> None:
    row = Row(b"\x01b", b"m", b"+", 5, 6, b"", 0x17DEB90F, 3)
    fields = log_fields(Pair(row.key, row, None), Erasures())
    assert fields["here"] == "(5, 6, b'') of write 17deb90f-3"


def test_seeds_that_are_right_without_a_rule_are_said_not_to_need_it() -> None:
    result = CliRunner().invoke(simulate, ["--seed", "3", "--steps", "5", "--omit", "G"])
    assert result.exit_code == 0, result.output
    assert "this seed does not need rule G" in result.output


# --- reasons and rosters ----------------------------------------------------------------


def test_every_retirement_has_its_cause() -> None:
    good = Evidence(LIFE, "f", Token(5, 3, "f"), None, Boot(4, 1), {"us": GOOD})
    assert why_retired(good) is None
    causes = set()
    for name, evidence in (
        ("unclean", replace(good, life=replace(LIFE, clean=False))),
        ("file", replace(good, token=None)),
        ("file", replace(good, token=Token(5, 2, "f"))),
        ("file", replace(good, file="another")),
        ("redis", replace(good, identity_marker=(5, 4))),
        ("behind", replace(good, answers={"us": replace(GOOD, seen=11)})),
        ("behind", replace(good, answers={"us": replace(GOOD, read_to=21)})),
        ("behind", replace(good, answers={"us": replace(GOOD, newest_inc=10)})),
        ("twin", replace(good, answers={"us": replace(GOOD, boot=Boot(3, 9))})),
        ("unconfirmed", replace(good, answers={"us": ExchangeRefused("unreachable", "no answer")})),
    ):
        retirement = why_retired(evidence)
        assert retirement is not None
        assert retirement.cause == name
        causes.add(retirement.cause)
    assert causes == set(Cause)


def test_a_retirement_is_read_as_it_was_stored_also_by_an_older_version() -> None:
    retirement = Retirement(Cause.COPY, "us: has heard of another process with boot 3")
    assert unpack_retirement(pack_retirement(retirement)) == retirement
    assert unpack_retirement(pack_retirement(None)) is None
    old = "us: holds its commit 61, this file ends with 60"
    assert unpack_retirement(old) == (Cause.BEHIND, old)


def roster(*seat: object) -> frame.Frame:
    me = frame.pack_sender(Sender("eu", 1, 2, Boot(3, 4)))
    payload = frame.pack([me, 17, [list(seat)], [], []])
    head, body = frame.frame(payload)
    return frame.Frame(head, b"", body)


def test_a_roster_is_read_and_checked() -> None:
    good = ("us", "us", "http://10.0.0.2:7401", 0, "ok")
    assert unpack_roster(roster(*good)).seats == (Seat(*good[:3], Status.ACTIVE, "ok"),)
    for place, bad in ((0, ""), (1, 5), (2, None), (2, "x" * 2_000), (3, 9), (4, "well")):
        seat: list[object] = list(good)
        seat[place] = bad
        with pytest.raises(ExchangeRefused):
            unpack_roster(roster(*seat))
