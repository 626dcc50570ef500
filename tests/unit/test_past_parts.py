"""How a shard divides an import of past results. Each part takes at least one commit."""

from agent.entry import Entry
from agent.service.past_imports import PastRows


def test_replacing_rows_plans_many_members_together():
    entries = [Entry(member=f"m{number}", add=1) for number in range(500)]
    rows = PastRows("b", entries, [*range(500)], "application/json", False, True, [])
    parts = [part.board_entries.entries for part in rows.operations()]
    assert len(parts) <= 9
    assert [entry for part in parts for entry in part] == entries
