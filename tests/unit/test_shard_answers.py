"""Answers that are made of those of all shards: changes that only some of them have made."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from agent.api.shard_answers import _check_whole
from agent.errors import Indefinite, Unavailable
from agent.region.shard_client import Reply


@pytest.mark.parametrize(("method", "dry_run"), [("POST", False), ("POST", True), ("GET", False)])
def test_a_change_that_one_shard_has_made_is_not_called_refused(method: str, dry_run: bool) -> None:
    call: Any = SimpleNamespace(request=SimpleNamespace(method=method))
    route: Any = SimpleNamespace(lacking=())
    made: Any = Reply(200, {}, msgspec.msgpack.encode({"dry_run": dry_run}))
    replies = [made, Unavailable("busy", "it is restarting")]
    if method == "POST" and not dry_run:
        with pytest.raises(Indefinite, match="restarting"):
            _check_whole(call, route, replies)
    else:
        _check_whole(call, route, replies)
