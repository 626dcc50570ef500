"""Checks that following changes and deadlines decides what a scan of everything would."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from agent.boards.due_marks import DueMark
from agent.boards.finals.protocol import PASSING_KINDS
from agent.finals.certifier import Certifier, closed_in
from agent.replica.state import State
from agent.retention.due import SharedExpiry, find_due
from agent.retention.expiry import Expiry
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot


def expiry_problems(
    expiry: Expiry,
    marks: Sequence[DueMark],
    certifier: Certifier,
    snapshot: Snapshot,
    state: State,
    times: tuple[int, int],
) -> Iterator[str]:
    """Compare the results of a look at the whole agenda with those of all boards."""
    parts = [its for board in state.catalog if (its := certifier.expiry(board.name))]
    shared = (
        SharedExpiry(
            {series: upto for its in parts for series, upto in its.limits.items()},
            {space for its in parts for space in its.windows},
            {series: upto for its in parts for series, upto in its.expired.items()},
            parts[0].known_ms,
            {series: upto for its in parts for series, upto in its.applied.items()},
        )
        if parts
        else None
    )
    due = find_due(snapshot, state, *times, shared=shared, marked=snapshot.marked(PASSING_KINDS))
    if missed := {*marks} ^ {*due.marks} or {*due.collected}.difference(expiry.collecting):
        yield f"the agenda and a full scan differ in {sorted(map(str, missed))}"
    if expiry.held != due.held:
        yield f"the agenda holds {expiry.held}, and a full scan {due.held}"


def certifier_problems(certifier: Certifier, snapshot: Snapshot, state: State) -> Iterator[str]:
    """With an empty agenda, every closed window must be pending or certified here."""
    elsewhere = {
        space for each in state.catalog for space in certifier.windows_elsewhere(each.name)
    }
    for space in () if certifier.agenda else closed_in(snapshot, state, elsewhere, ""):
        if space not in certifier.pending and not final_in(snapshot, space).certified_by(
            [state.agent]
        ):
            yield f"the agenda lacks {space!r}, which a full scan would certify"
