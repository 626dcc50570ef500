"""The program of a worker: runs the functions that it receives, one at a time."""

from __future__ import annotations

import os
import sys
import traceback
from contextlib import suppress
from threading import Thread
from typing import NoReturn

from agent.errors import StoreError, TallyringError
from agent.host.standard_error import EventLog, mark_plain_text_as_errors
from agent.workers.channel import RAISE, RETURN, Channel, Closed, channel_to_agent


def _exit_with_agent() -> NoReturn:
    os.read(sys.stdin.fileno(), 1)  # the agent holds this pipe and never writes to it
    os._exit(1)


def _serve(channel: Channel) -> None:
    function, raises = channel.receive()
    try:
        channel.send((RETURN, function()))
    except (*raises, TallyringError, OSError) as error:
        with suppress(Closed):
            channel.send((RAISE, error if isinstance(error, raises) else StoreError(str(error))))
        os._exit(1)  # without any cleanup: after a failed sync, SQLite must not be closed


if __name__ == "__main__":
    mark_plain_text_as_errors()
    EventLog().include_libraries()
    if "--outlives-agent" not in sys.argv:
        Thread(target=_exit_with_agent, daemon=True).start()
    try:
        with suppress(Closed):
            while True:
                _serve(channel_to_agent())
    except Exception:  # noqa: BLE001 -- an ordinary exit would close the channel before it ends
        traceback.print_exc()
        os._exit(1)
