"""Commands never present a failed request for the windows to review as an empty list."""

from types import SimpleNamespace

import pytest

from cluster.commands.review import reviews_of
from cluster.commands.terminal import CommandError


@pytest.mark.parametrize(("code", "warns"), [("busy", True), ("unknown_route", False)])
def test_a_failure_is_reported_unless_the_agent_predates_review(capsys, code, warns):
    def get(*_path, **_query):
        raise CommandError(code, document={"code": code})

    assert reviews_of(SimpleNamespace(get=get)) == []
    assert (code in capsys.readouterr().err) == warns
