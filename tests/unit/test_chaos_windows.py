"""The chaos checker does not mistake a later window's cell for a loss."""

from tests.chaos.disks import majors_of
from tests.unit.core_agents import DAILY, TODAY, three


def test_a_later_window_does_not_lower_a_slot():
    agent, _ = three(DAILY, names="ab")
    counts = {TODAY: 2, "day:2026-12-01": 1}
    cells = {(0, agent.space("b", day), b"ann", b"+1"): (n, 0, b"") for day, n in counts.items()}
    assert majors_of(cells) == {("b", "ann", b"+1"): 2}
