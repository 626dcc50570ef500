"""Ctrl-C before a blocking call reaches the client's loop."""

import asyncio
import gc
from contextlib import suppress

import pytest
from tallyring import Client


@pytest.mark.parametrize(
    "call", [lambda game: game.top("cup"), lambda game: next(game.live("cup"))]
)
def test_interrupted_call_leaves_no_unawaited_coroutine(call, monkeypatch, recwarn):
    def interrupt(*_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    with Client("http://127.0.0.1:1") as game, suppress(KeyboardInterrupt):
        monkeypatch.setattr(asyncio, "run_coroutine_threadsafe", interrupt)
        call(game)
        pytest.fail("the call was not interrupted")
    gc.collect()
    assert [str(each.message) for each in recwarn if each.category is RuntimeWarning] == []
