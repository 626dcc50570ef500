"""The dispatcher's handling of shards that fail while their results are merged."""

from types import SimpleNamespace

import pytest

from agent.errors import Indefinite, NotFound, Unavailable
from agent.service.dispatch import Missing, parts_of

BUSY = Unavailable("busy", "it is restarting")
ABSENT = NotFound("unknown_agent", "it is not in this ring")


@pytest.mark.parametrize(("writes", "dry_run"), [(True, False), (True, True), (False, False)])
def test_a_partly_applied_change_is_indefinite(writes, dry_run):
    outcomes = {0: SimpleNamespace(dry_run=dry_run), 1: BUSY}
    with pytest.raises(Indefinite if writes and not dry_run else Unavailable):
        parts_of(outcomes, writes=writes, missing={})


def test_an_unreachable_shard_is_never_empty():
    missing = {"unknown_agent": Missing.EMPTY}
    assert parts_of({0: 7, 1: ABSENT}, writes=False, missing=missing) == [7, Missing.EMPTY]
    with pytest.raises(Unavailable):
        parts_of({0: 7, 1: BUSY}, writes=False, missing=missing)


def test_a_merge_needs_at_least_one_value():
    with pytest.raises(Unavailable):
        parts_of({0: BUSY, 1: BUSY}, writes=False, missing={"busy": Missing.UNKNOWN})
