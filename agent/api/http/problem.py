"""Problem documents (RFC 9457): turns every error into its response."""

from __future__ import annotations

import msgspec

from agent.api.http.response import Response
from agent.errors import (
    IN_PROGRESS,
    Indefinite,
    MethodNotAllowed,
    NotFound,
    NotRanked,
    NotReplicated,
    Refused,
    StoreError,
    TallyringError,
    Unauthorized,
)
from agent.service.answers import EntryProblem, PreviousRank, entry_problems, truncated

_BY_STATUS = {
    400: ("malformed", "no_keys"),
    401: ("unauthorized",),
    403: ("forbidden", "removed"),
    404: (
        "unknown_route",
        "unknown_board",
        "board_retired",
        "unknown_window",
        "not_ranked",
        "unknown_agent",
        "unknown_result",
        "unknown_profile",
        "not_erased",
        "not_certified",
        "unknown_generation",
    ),
    405: ("method_not_allowed",),
    409: (
        "board_conflict",
        "key_conflict",
        "import_conflict",
        "already_merged",
        "member_banned",
        "fork",
        "leaving",
        "ring_conflict",
        "final_conflict",
        "feature_unsupported",
    ),
    410: ("key_expired", "member_erased", "final_deleted"),
    412: ("final_changed",),
    413: ("too_large",),
    415: ("unsupported_media",),
    422: ("out_of_range", "grow_only", "not_excludable", "tie_budget", "window_closed"),
    429: ("rate_limited",),
    500: ("internal",),
    503: ("busy", "not_counted", "too_stale", "rebuilding", "rank_store_down"),
    504: ("not_replicated",),
}
CODES = {code: status for status, codes in _BY_STATUS.items() for code in codes}
"""Every code of the public routes, and its status. Codes are stable: docs/reference/errors.md."""


class Problem(msgspec.Struct):
    """An error response (RFC 9457), sent as `application/problem+json`.

    `code` is stable; the wording of `title`, `detail` and `hint` may change. `definite` is true if
    nothing was stored and false if the outcome is unknown. `errors` lists the rejected entries of a
    batch. `total` is the window's member count for `not_ranked`, and 0 if a window has no final
    standings because it is empty. `previous` is the member's rank in the previous window, if
    requested. `waiting` is true if it has a score, but no seat in the requested league yet.
    `in_progress` is true for a `busy` whose work continues: repeat the request in the same region.
    """

    type: str
    title: str
    status: int
    detail: str
    code: str
    definite: bool
    hint: str
    errors: list[EntryProblem] | msgspec.UnsetType = msgspec.UNSET
    total: int | msgspec.UnsetType = msgspec.UNSET
    previous: PreviousRank | msgspec.UnsetType | None = msgspec.UNSET
    waiting: bool | msgspec.UnsetType = msgspec.UNSET
    in_progress: bool | msgspec.UnsetType = msgspec.UNSET


_encode = msgspec.json.Encoder().encode


def problem_of(error: Exception) -> Problem:
    """Convert an error to a problem document. Unexpected errors reveal only `internal`."""
    match error:
        case Refused() if error.code == IN_PROGRESS:
            problem = _problem("busy", error.title, error.status, error.detail, error.hint)
            return msgspec.structs.replace(problem, in_progress=True)
        case Refused():
            problem = _problem(error.code, error.title, error.status, error.detail, error.hint)
            if error.errors:
                problem.errors = entry_problems(error.errors)
            if isinstance(error, NotFound) and error.total is not None:
                problem.total = error.total
            if isinstance(error, NotRanked):
                problem.previous, problem.waiting = error.previous, error.waiting
            return problem
        case Indefinite():
            hint = (
                error.hint
                or "retry with the same `key` and `at`; without a key, a retry may count twice"
            )
            problem = _problem(error.code, error.title, error.status, error.detail, hint)
            if isinstance(error, NotReplicated) and error.errors:
                problem.errors = entry_problems(error.errors)
        case StoreError():  # from a read, so nothing was stored
            return _problem("busy", "Service unavailable", 503, str(error), "")
        case TallyringError():
            problem = _problem("internal", "Internal error", 500, str(error), "")
        case _:
            text = "unexpected error; see the agent's log for details"
            problem = _problem("internal", "Internal error", 500, text, "")
    problem.definite = False
    return problem


def problem_response(error: Exception) -> Response:
    """The response to a request that ended in an error, with its headers."""
    problem = problem_of(error)
    headers = {}
    match error:
        case Refused(status=Unauthorized.status):  # also one that a shard returned
            headers["WWW-Authenticate"] = "Bearer"
        case MethodNotAllowed():
            headers["Allow"] = error.allow
    if problem.status in (429, 503):
        headers["Retry-After"] = str(getattr(error, "retry_after_s", None) or 1)
    return Response(_encode(problem), "application/problem+json", problem.status, headers)


def _problem(code: str, title: str, status: int, detail: str, hint: str) -> Problem:
    kind = f"urn:tallyring:problem:{code}"
    return Problem(kind, title, status, truncated(detail), code, definite=True, hint=hint)
