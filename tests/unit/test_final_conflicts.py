"""When a newer version replaces an earlier list, and when it conflicts with it."""

import pytest

from agent.boards.finals.protocol import Certificate, Final, Override

BY_DEADLINE = Certificate(0, b"\1" * 32, 4, ("a", "b"), absent=("c",))
BY_C = Certificate(1, b"\2" * 32, 2, ("c",))
KNOWN = BY_DEADLINE.hash[:4].hex()


def override(version, without, known):
    return Override(version, 0, tuple(without), "", "", known)


@pytest.mark.parametrize("agents", [("c",), 1], ids=["named", "counted"])
@pytest.mark.parametrize(
    ("overrides", "has_conflict"),
    [
        ({"c": override(1, "ab", "")}, True),
        ({"c": override(1, "ab", ""), "a": override(1, "", KNOWN)}, True),
        ({"c": override(1, "ab", KNOWN)}, False),
        ({"c": override(1, "ab", None)}, False),
    ],
    ids=["isolated", "isolated-during-a-revision", "deliberate", "older-version"],
)
def test_override_conflicts_with_a_list_that_it_did_not_know(overrides, has_conflict, agents):
    final = Final(overrides={(1, name): each for name, each in overrides.items()})
    final.certificates = {(0, name): (0, BY_DEADLINE) for name in "ab"}
    final.certificates[1, "c"] = 0, BY_C._replace(agents=agents)
    assert final.conflict == has_conflict
    final.overrides[2, "c"] = override(2, "ab", final.known)
    assert final.conflict == has_conflict
    final.certificates[2, "c"] = 0, BY_C._replace(version=2)
    assert not final.conflict


def test_agent_that_certified_both_lists_shows_that_the_newer_one_is_a_revision():
    final = Final(overrides={(1, "a"): override(1, "c", "")})
    final.certificates = {
        (0, "b"): (0, BY_DEADLINE),
        (1, "b"): (0, Certificate(1, b"\3" * 32, 5, ("a", "b"))),
    }
    assert not final.conflict
