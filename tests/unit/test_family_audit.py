"""An audit's report names the board and the member of a family's pair."""

from agent.boards.erasures import NO_ERASURES
from agent.repair.audit import AuditDifference, AuditRequest, DifferenceKind, Report


def test_difference_names_the_board_instead_of_the_label():
    report, pair = Report(options=AuditRequest(), began_ms=0), "ann\0c7#00000002"
    difference = AuditDifference(DifferenceKind.RANK, "track.*", pair, "", "redis", "1", "2")
    report.add(difference, [pair.encode()])
    (listed,) = report.differences(NO_ERASURES)
    assert (listed.board, listed.member) == ("track.c7", "ann")
