"""Commands never present a failed request for the windows to review as an empty list."""

from types import SimpleNamespace

import pytest

from cluster.commands.review import review_line, reviews_of
from cluster.commands.terminal import CommandError


@pytest.mark.parametrize(("code", "warns"), [("busy", True), ("unknown_route", False)])
def test_a_failure_is_reported_unless_the_agent_predates_review(capsys, code, warns):
    def get(*_path, **_query):
        raise CommandError(code, document={"code": code})

    assert reviews_of(SimpleNamespace(get=get)) == []
    assert (code in capsys.readouterr().err) == warns


def test_window_that_needs_a_revision_and_waits_is_not_offered_for_approval():
    window = {"board": "xp", "window": "day:2026-12-01", "held": True, "needs_revision": True}
    line = review_line(window | {"blocked_by": "needs_revision", "waits_for": ["us"]})
    assert ("from us" in line, "--revise" in line, "approve" in line) == (True, True, False)
