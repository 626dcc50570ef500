"""Commands never present a failed request for the windows to review as an empty list."""

from types import SimpleNamespace

from cluster.commands.common.terminal import CommandError
from cluster.commands.finals.review import review_line, reviews_of


def test_a_failure_is_reported(capsys):
    def get(*_path, **_query):
        raise CommandError("busy", document={"code": "busy"})

    assert reviews_of(SimpleNamespace(get=get)) == []
    assert "busy" in capsys.readouterr().err


def test_window_that_needs_a_revision_and_waits_is_not_offered_for_approval():
    window = {"board": "xp", "window": "day:2026-12-01", "held": True, "needs_revision": True}
    line = review_line(window | {"blocked_by": "needs_revision", "waits_for": ["us"]})
    assert ("from us" in line, "--revise" in line, "approve" in line) == (True, True, False)
