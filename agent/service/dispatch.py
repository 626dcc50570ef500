"""Declares actions and runs them.

`dispatch` authorizes a request and chooses its shards. Each of those then sheds load, waits for
`after`, calls the action's function and checks freshness. Other shards receive the same typed
request through a `ShardCall`, and their errors are raised in the caller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from inspect import isawaitable
from types import GenericAlias
from typing import Any, Generic, Literal, TypeAlias, TypeVar, cast, get_type_hints

import msgspec

from agent.boards.windows.ranges import is_range
from agent.errors import Indefinite, Malformed, Refused, StoreError, TallyringError
from agent.limits import PAGE_DEFAULT, PAGE_MEMBERS_MAX
from agent.region.consistency import Freshness
from agent.region.overload import Reads
from agent.region.range_reads import prepare_range
from agent.region.shard_client import ShardCall
from agent.region.waiting import deadline, read_after, stored_after
from agent.scheduling import pace
from agent.service.answers import WindowAnswer
from agent.service.profile_rows import add_profiles
from agent.service.services import RankServices, Services
from agent.service.tokens import Access, Boards, Scope, Token


class Request(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of an action. The dispatcher interprets these fields, if they exist.

    board: the caller's token must allow it.
    member: selects the shard for the placement "member".
    profiles: if true, each row of the result gets its member's `profile`.
    shard: if set, only this shard runs the action, unless its placement is "policy".
    offset, limit: for `Merged`, each shard returns its rows up to the end of this page.
    """


class ReadAfter(Request, kw_only=True):
    """A read that first waits until the database includes the write at the position `after`."""

    after: str | None = None

    def check_before_waiting(self) -> None:
        """Reject invalid arguments, which would otherwise end as a retryable `too_stale`."""


class FreshRead(ReadAfter, kw_only=True):
    """A read that fails with `too_stale` if its result lags by more than `max_lag_ms`."""

    max_lag_ms: int | None = None


class RankRead(FreshRead, kw_only=True):
    """A read of a window's ranks. `after` also waits until Redis includes the write."""

    board: str
    window: str | None = None
    profiles: bool = False


class ReviewRead(RankRead):
    """A read of a window's ranks that its final standings can serve after they have expired."""


RequestT = TypeVar("RequestT", bound=Request)
ResultT = TypeVar("ResultT")


@dataclass(slots=True)
class RankContext:
    """Where and for whom an action runs. Readers also run the actions that need only this.

    origin: the agent that the caller contacted, if another process forwarded the request.
    until_s: the event loop time at which waiting for `after` ends.
    """

    services: RankServices
    caller: Token
    origin: str | None = None
    until_s: float = 0.0


class Context(RankContext):
    """The context of an action that only agents run."""

    __slots__ = ()
    services: Services


class Missing(Enum):
    """Why a shard contributes no value to a merge. A merge must never treat UNKNOWN as EMPTY."""

    EMPTY = auto()
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class Merged:
    """A placement: every shard runs the action, and `merge` combines the results.

    merge: takes the context, the request and one part per shard. It may be a coroutine function.
    missing: by error code, the part of a shard that fails with it. Any other error is raised.
    """

    merge: Callable[[Context, Any, Sequence[Any]], Any]
    missing: Mapping[str, Missing] = field(default_factory=dict)


Placement: TypeAlias = (
    Literal["any", "receiver", "entries", "member", "policy", "policy_copy", "each"] | Merged
)
"""Which shards run an action.

any: the one that received the request, unless the request names a `shard`.
receiver: always that one, because the result cannot be sent between shards.
entries: that one, which sends the entries to their shards.
member: the shard of the request's member.
policy: shard 0, which has the final standings, and whose definitions, bans and erasures the others
    copy. A change waits for them.
policy_copy: any shard, or shard 0 if the request has `after`.
each: the receiver and then all others. The result is the receiver's.
"""


@dataclass(slots=True, eq=False)
class Action(Generic[RequestT, ResultT]):
    """Something that a caller can do; see `action`."""

    function: Callable[[Context, RequestT], Awaitable[ResultT]]
    access: Access
    writes: bool
    load: Reads | None
    placement: Placement
    request_type: type[RequestT] = field(init=False)
    result_type: Any = field(init=False)
    runs_on_readers: bool = field(init=False)
    shard_call: ShardCall[tuple[Token, str, RequestT], ResultT] = field(init=False)

    def __post_init__(self) -> None:
        """Read the function's types, and register it for other shards if it can be forwarded."""
        context, self.request_type, self.result_type = get_type_hints(self.function).values()
        self.runs_on_readers = context is RankContext
        names_shard = "shard" in self.request_type.__struct_fields__
        if self.placement != "receiver" and (self.placement != "any" or names_shard):
            name = f"action.{self.function.__name__}"
            forwarded: Any = GenericAlias(tuple, (Token, str, self.request_type))
            self.shard_call = ShardCall(name, forwarded, self.result_type, writes=self.writes)
            self.shard_call(self._run_forwarded)

    async def _run_forwarded(
        self, services: Services, forwarded: tuple[Token, str, RequestT]
    ) -> ResultT:
        caller, origin, request = forwarded
        return await _execute(Context(services, caller, origin), self, request)


def action(
    scope: Scope,
    *,
    boards: Boards = "all",
    writes: bool = False,
    load: Reads | None = None,
    placement: Placement = "any",
) -> Callable[[Callable[[Context, RequestT], Awaitable[ResultT]]], Action[RequestT, ResultT]]:
    """Declare a function as an action. Its name and docstring appear in the OpenAPI document.

    Args:
        scope, boards: what the caller's token must allow; see `Access`.
        writes: whether it changes anything, so that a lost response leaves the outcome unknown.
        load: the class with which it is shed during overload; None if it is never shed.
    """
    return lambda function: Action(function, Access(scope, boards), writes, load, placement)


async def dispatch(
    services: RankServices, caller: Token, action: Action[RequestT, ResultT], request: RequestT
) -> ResultT:
    """Run an action for an authenticated caller, in whichever shards it concerns.

    A reader may dispatch only actions with `runs_on_readers`.

    Raises:
        Refused: nothing was changed.
        Indefinite: the change may have been applied, possibly in only some shards.
    """
    action.access.check(caller, getattr(request, "board", None))
    context, count = Context(services, caller), services.shards.count
    shard: int | None = getattr(request, "shard", None)
    if shard is not None and not 0 <= shard < count:
        raise Malformed(f"shard: {shard} is outside 0..{count - 1}")
    if count == 1 or action.placement == "receiver":
        result = await _execute(context, action, request)
    elif shard is not None and action.placement != "policy":
        result = await run_in(context, shard, action, request)
    else:
        result = await _place(context, action, request)
    # A write of entries adds its own profiles, because it must succeed without them.
    if getattr(request, "profiles", False) and action.access.scope != "submit":
        await add_profiles(services, result)
    return result


def _place(
    context: Context, action: Action[RequestT, ResultT], request: RequestT
) -> Awaitable[ResultT]:
    """Apply the action's placement on a sharded ring."""
    match action.placement:
        case "member":
            shard = context.services.shards.of(cast("Any", request).member)
            return run_in(context, shard, action, request)
        case "policy":
            return run_in(context, 0, action, request)
        case "policy_copy" if isinstance(request, ReadAfter) and request.after is not None:
            return run_in(context, 0, action, request)
        case "each":
            return _run_in_each(context, action, request)
        case Merged() as merged:
            return _run_merged(context, action, request, merged)
        case _:
            return _execute(context, action, request)


async def run_in(
    context: RankContext, shard: int, action: Action[RequestT, ResultT], request: RequestT
) -> ResultT:
    """Run an already authorized action in one shard, which may be this one."""
    services = context.services
    if shard == services.shards.own:
        return await _execute(cast("Context", context), action, request)
    forwarded = context.caller, services.config.name, request
    return await action.shard_call.ask(services.shards, shard, forwarded, waits=True)


async def _execute(
    context: Context, action: Action[RequestT, ResultT], request: RequestT
) -> ResultT:
    """Run an action in this shard, with the checks that all actions share."""
    pace.requests.count += 1
    pace.reads.count += not action.writes
    services = context.services
    if action.load is not None:
        services.overload.check(action.load)
    if isinstance(request, RankRead) and is_range(request.window):
        await prepare_range(services, request.board, request.window)
    if isinstance(request, ReadAfter) and request.after is not None:
        result = await _read_after(context, action, request)
    else:
        result = await action.function(context, request)
    if isinstance(request, FreshRead) and request.max_lag_ms is not None:
        answer = cast("WindowAnswer", result)
        Freshness(answer.as_of, answer.max_lag_ms).require(request.max_lag_ms)
    if action.writes and action.placement == "policy" and services.shards.count > 1:
        await services.policy.copied()
    return result


async def _read_after(
    context: Context, action: Action[RequestT, ResultT], request: RequestT
) -> ResultT:
    """Run a read once the write that its `after` names is visible."""
    assert isinstance(request, ReadAfter)
    assert request.after is not None
    request.check_before_waiting()
    services = context.services
    until_s = context.until_s = deadline(services)
    if isinstance(request, RankRead) and not await _reads_final_only(services, request, until_s):
        return await read_after(
            services,
            request.after,
            request.board,
            request.window,
            until_s,
            lambda _: action.function(context, request),
        )
    await stored_after(services, request.after, until_s)
    return await action.function(context, request)


async def _reads_final_only(services: Services, request: RankRead, until_s: float) -> bool:
    """Whether a read has nothing to wait for in Redis, because the window has left it."""
    if not isinstance(request, ReviewRead):
        return False
    assert request.after is not None
    await stored_after(services, request.after, until_s)  # that write may define the board
    if (board := services.state.catalog.find(request.board)) is None or not board.definition:
        return False
    return services.ranks_expired(board.window_or_range(request.window, services.board_now_ms()))


async def run_in_all(
    context: Context, shards: Sequence[int], action: Action[RequestT, ResultT], request: RequestT
) -> dict[int, ResultT | BaseException]:
    """Run an action in several shards concurrently, and return each one's result or error."""
    calls = (run_in(context, shard, action, request) for shard in shards)
    return dict(zip(shards, await asyncio.gather(*calls, return_exceptions=True), strict=True))


async def _run_in_each(
    context: Context, action: Action[RequestT, ResultT], request: RequestT
) -> ResultT:
    result = await _execute(context, action, request)
    outcomes = await run_in_all(context, context.services.shards.others, action, request)
    for shard, outcome in outcomes.items():
        if isinstance(outcome, BaseException):
            raise _partly_applied(shard, outcome)
    return result


async def _run_merged(
    context: Context, action: Action[RequestT, ResultT], request: RequestT, placement: Merged
) -> ResultT:
    per_shard = from_first_row(request) if hasattr(request, "offset") else request
    outcomes = await run_in_all(context, range(context.services.shards.count), action, per_shard)
    parts = parts_of(outcomes, writes=action.writes, missing=placement.missing)
    merged = placement.merge(context, request, parts)
    return cast("ResultT", await merged if isawaitable(merged) else merged)


def from_first_row(request: RequestT) -> RequestT:
    """Extend a page back to the first row, since any one shard may hold all rows before it."""
    page = cast("Any", request)
    end = page.offset + (page.limit or PAGE_DEFAULT)
    if end > PAGE_MEMBERS_MAX:
        raise Malformed(
            f"offset: offset + limit is {end}; the maximum is {PAGE_MEMBERS_MAX}",
            hint="to page further on a sharded ring, query each `shard` separately",
        )
    return msgspec.structs.replace(request, offset=0, limit=end)


def parts_of(
    outcomes: Mapping[int, ResultT | BaseException], *, writes: bool, missing: Mapping[str, Missing]
) -> list[ResultT | Missing]:
    """Return the parts to merge in shard order, or raise the first error that is not `missing`.

    At least one part is a value. A change that some shards have applied is never reported as
    definitely rejected.
    """
    results = [each for each in outcomes.values() if not isinstance(each, BaseException)]
    is_applied = writes and any(not getattr(each, "dry_run", False) for each in results)
    parts: list[ResultT | Missing] = []
    for shard, outcome in sorted(outcomes.items()):
        if not isinstance(outcome, BaseException):
            parts.append(outcome)
        elif (code := _code_of(outcome)) in missing:
            parts.append(missing[code])
        elif is_applied and isinstance(outcome, TallyringError):
            raise _partly_applied(shard, outcome)
        else:
            raise outcome
    if not results:
        raise cast("BaseException", outcomes[min(outcomes)])
    return parts


def _code_of(error: BaseException) -> str:
    if isinstance(error, Refused | Indefinite):
        return error.code
    return "busy" if isinstance(error, StoreError) else "internal"


def _partly_applied(shard: int, error: BaseException) -> Indefinite:
    hint = getattr(error, "hint", "") or "retry the request to apply it to the remaining shards"
    return Indefinite(f"applied to only some shards: shard {shard}: {error}", hint=hint)
