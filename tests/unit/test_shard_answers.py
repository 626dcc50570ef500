"""Answers that are made of those of all shards: changes that only some of them have made."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from agent.api.shard_answers import parts_of
from agent.errors import Indefinite, Unavailable


@pytest.mark.parametrize(("method", "dry_run"), [("POST", False), ("POST", True), ("GET", False)])
def test_a_change_that_one_shard_has_made_is_not_called_refused(method: str, dry_run: bool) -> None:
    route: Any = SimpleNamespace(method=method, lacking=())
    replies = [SimpleNamespace(dry_run=dry_run), Unavailable("busy", "it is restarting")]
    with pytest.raises(Indefinite if method == "POST" and not dry_run else Unavailable):
        parts_of(route, replies)
