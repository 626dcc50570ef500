"""The action that advances the manual clock of a test ring."""

from __future__ import annotations

import asyncio

import msgspec

from agent.entry import check_not_seconds, rfc3339, time_ms
from agent.errors import NotFound
from agent.limits import TIME_MS_MAX
from agent.service.dispatch import Context, Request, action

COPIES_WAIT_S = 5.0


class ClockAnswer(msgspec.Struct):
    """The manual clock's time, which is used for entries without `at`."""

    now: str
    now_ms: int


class ClockSet(msgspec.Struct, forbid_unknown_fields=True):
    """The new time, as RFC 3339 or Unix milliseconds."""

    now: int | float | str


class SetClock(Request):
    """The time to advance every shard to."""

    time: ClockSet


@action("admin", writes=True, placement="each")
async def set_clock(context: Context, request: SetClock) -> ClockAnswer:
    """Advance the manual clock.

    Requires `agent.clock = "manual"`.
    """
    clock = context.services.clock
    if clock is None:
        raise NotFound(
            "unknown_route",
            "this agent uses the system clock, which cannot be set through the API",
            hint='set agent.clock = "manual" in the configuration',
        )
    now = request.time.now
    for present_ms in (clock.now_ms(), context.services.now_ms()):
        check_not_seconds(now, present_ms, "now")
    clock.set_ms(time_ms(now, TIME_MS_MAX, "now"))
    await asyncio.to_thread(clock.save)
    context.services.projector.wake()  # windows begin and end by it
    await context.services.projector.wait_for_copies(COPIES_WAIT_S)  # before the new day's writes
    return ClockAnswer(rfc3339(clock.now_ms()), clock.now_ms())
