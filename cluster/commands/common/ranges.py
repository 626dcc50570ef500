"""The options --from and --to, which select a range of windows such as `day:FIRST..LAST`."""

from __future__ import annotations

import re
import time

import click

from cluster.commands.common.api import Api, Command, segment

_FORMS = {
    "hour": r"\d{4}-\d\d-\d\dT\d\d([+-]\d\d:\d\d)?",  # a repeated hour has its UTC offset
    "day": r"\d{4}-\d\d-\d\d",
    "week": r"\d{4}-W\d\d",
    "month": r"\d{4}-\d\d",
    "year": r"\d{4}",
}
_EXAMPLES = "2026-12-01, 2026-12-01T08, 2026-W49, 2026-12 or 2026"


def range_options(command: Command) -> Command:
    """Add --from and --to. The command passes `first` and `last` to `selected_window`."""
    first_help = f"First day, hour, week, month or year of a range: {_EXAMPLES}."
    last_help = "Last one of the range, inclusive. Default: the current one."
    first = click.option("--from", "first", metavar="DATE", help=first_help)
    last = click.option("--to", "last", metavar="DATE", help=last_help)
    return first(last(command))


def selected_window(
    api: Api, board: str, window: str | None, first: str | None, last: str | None
) -> str | None:
    """The ID of the range that --from and --to select, or else the value of --window."""
    if first is None:
        if last is not None:
            raise click.UsageError("--to requires --from")
        return window
    if window is not None:
        raise click.UsageError("--from cannot be combined with --window")
    kind = _kind_of("--from", first)
    if last is None:
        # If the range cannot end now, the agent's response to this one says why.
        last = max(first, _current(api, board, kind) or first)
    elif (last_kind := _kind_of("--to", last)) != kind:
        raise click.UsageError(
            f"--from and --to must have the same form, not {kind} and {last_kind}"
        )
    return f"{kind}:{first}..{last}"


def _kind_of(option: str, text: str) -> str:
    for kind, form in _FORMS.items():
        if re.fullmatch(form, text):
            return kind
    raise click.UsageError(f"{option}: {text!r} is not a date such as {_EXAMPLES}")


def _current(api: Api, board: str, kind: str) -> str | None:
    """The date of the current window in the board's zone; None if it has no such windows."""
    import msgspec

    from agent.boards.windows.spec import WindowSpec, all_series

    windows = api.get(f"/v1/boards/{segment(board)}")["definition"]["windows"]
    for series in all_series(msgspec.convert(windows, list[WindowSpec])):
        if series.name == kind and (window := series.current(time.time_ns() // 1_000_000)):
            return window.id.removeprefix(f"{kind}:")
    return None
