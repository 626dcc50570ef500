"""Reads a live window in name order, which writes never change, and ranks its rows locally."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any

from agent.boards.bands import Band, band_of
from agent.limits import PAGE_MEMBERS_MAX
from agent.pairs import is_family
from cluster.commands.common.api import Api, segment
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import CommandError, say

Row = dict[str, Any]


def window_pages(api: Api, board: str, window: str, generation: int | None = None) -> Iterator[Row]:
    """Pages of `scores`, or of ranked `entries` while a shard is down.

    `generation` names one that is no longer in use, and so has no ranks to fall back on. Nor has a
    whole family.
    """

    def read(route: str, window: str, cursor: str | None = None) -> Row:
        get = partial(api.get, f"/v1/boards/{segment(board)}/{route}", limit=PAGE_MEMBERS_MAX)
        return with_retries(partial(get, window=window, cursor=cursor, generation=generation))

    try:
        page = read(route := "scores", window)
    except CommandError as error:
        if generation is not None or is_family(board) or error.document.get("code") != "busy":
            raise
        say(f"warning: {error.message}; reading the ranks from Redis instead", err=True)
        page = read(route := "entries", window)
    yield page
    while page["next"] is not None:
        page = read(route, page["window"], page["next"])
        yield page


def stored_rows(api: Api, board: str, window: str, generation: int) -> Iterator[Row]:
    """A window's scores; none if it has expired, or if no window of that name is running."""
    pages = window_pages(api, board, window, generation)
    try:
        yield from next(pages)["scores"]
    except CommandError as error:
        if error.document.get("code") != "unknown_window":
            raise
    for page in pages:
        yield from page["scores"]


def with_ranks(
    rows: Iterable[Row], total: int, bands: Sequence[Band], *, shared: bool
) -> Iterator[Row]:
    """Add `rank` and `band` to sorted rows, unless the agent has ranked them."""
    rank, sort_key = 0, None
    for position, row in enumerate(rows, 1):
        if "rank" not in row:
            if not shared or row["sort_key"] != sort_key:
                rank, sort_key = position, row["sort_key"]
            row.update(rank=rank, band=band_of(bands, rank, total))
        yield row


def with_names(api: Api, board: str, window: str, rows: Iterator[Row]) -> Iterator[Row]:
    """Add `profile` as rank reads show it, without reading the profiles of other boards."""
    path, query = f"/v1/boards/{segment(board)}/among", {"window": window, "profiles": "true"}
    while batch := [*islice(rows, PAGE_MEMBERS_MAX)]:
        body = {"members": [row["member"] for row in batch]}
        entries = with_retries(partial(api.send, "POST", path, body, query))["entries"]
        profiles = {entry["member"]: entry["profile"] for entry in entries}
        for row in batch:
            if (member := row["member"]) not in profiles:  # ranks can lag behind stored scores
                profiles[member] = _profile(api, member)
            yield row | {"profile": profiles[member]}


def _profile(api: Api, member: str) -> Row | None:
    try:
        return with_retries(partial(api.get, f"/v1/profiles/{segment(member)}"))
    except CommandError as error:
        if error.document.get("status") not in (403, 404, 410):
            raise
        return None
