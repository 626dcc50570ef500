"""The groups and bands of exported rows, from live ranks or from final standings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from agent.boards.finals.rewards import Rewards, group_of
from agent.crdt.group import is_division
from agent.limits import PAGE_MEMBERS_MAX
from cluster.commands.common.api import Api, is_range, segment
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import CommandError
from cluster.commands.transfer.spool import temporary_database

READS_MAX, TOP_MAX = 100, 100  # limits of POST /v1/ranks
GROUPS_AT_ONCE = 20

Row = dict[str, Any]


class GroupColumns(NamedTuple):
    """Whether a board has bands, and the names of the groupings that have each kind of column."""

    has_band: bool = False
    groups: Sequence[str] = ()
    divisions: Sequence[str] = ()
    bands: Sequence[str] = ()
    moves: Sequence[str] = ()

    def fields(self, row: Row) -> Row:
        """The exported fields of a row whose `groups` are as in final standings.

        `groups` holds what an entry or an import would name, which for a division is its tier.
        """
        places = {name: row.get("groups", {}).get(name, {}) for name in self.groups}
        values = {name: group_of(each.get("group", ""))[1] for name, each in places.items()}
        tiers = {name: values[name].rpartition("/")[0] for name in self.divisions}
        nested = {
            "groups": {name: value or None for name, value in (values | tiers).items()},
            "divisions": {name: values[name] or None for name in self.divisions},
            "bands": {name: places[name].get("band") for name in self.bands},
            "moves": {name: places[name].get("move") for name in self.moves},
        }
        band = {"band": row.get("band")} if self.has_band else {}
        return band | {field: by_name for field, by_name in nested.items() if by_name}


def live_columns(definition: Mapping[str, Any]) -> GroupColumns:
    """The columns of a board's present definition."""
    groupings = definition.get("groups") or ()
    return GroupColumns(
        bool(definition.get("bands")),
        [each["name"] for each in groupings],
        [each["name"] for each in groupings if each.get("size")],
        [
            each["name"]
            for each in groupings
            if any(part.get("bands") for part in (each, *each.get("tiers", ())))
        ],
        [each["name"] for each in groupings if each.get("tiers")],
    )


def window_columns(
    api: Api, board: str, window: str, definition: Mapping[str, Any]
) -> GroupColumns:
    """The columns of a live window, without the leagues that are played in another.

    A range has no groups.
    """

    def is_played(name: str) -> bool:
        try:
            _results(api, [{"board": board, "window": window, "group": name, "member": "any"}])
        except CommandError as error:
            if error.document.get("code") != "malformed":
                raise
            return False
        return True

    groupings = () if is_range(window) else definition.get("groups") or ()
    played = [each for each in groupings if not each.get("tiers") or is_played(each["name"])]
    return live_columns({**definition, "groups": played})


def final_columns(
    api: Api, board: str, generation: int, rewards: Rewards, rows: Iterable[Row]
) -> GroupColumns:
    """The columns of certified standings, which do not record whether a grouping had a `size`.

    It had one if all its groups are named like divisions, unless the board still says otherwise.
    """
    present = GroupColumns()
    try:
        described = api.get(f"/v1/boards/{segment(board)}")
        if described["generation"] == generation:
            present = live_columns(described["definition"])
    except CommandError as error:
        if error.document.get("code") != "unknown_board":
            raise
    plain = {*present.groups} - {*present.divisions}
    for row in rows if rewards.groups.keys() - plain else ():
        groups = (group_of(place["group"]) for place in row["groups"].values())
        plain.update(name for name, value in groups if not is_division(value))
    leagues = rewards.leagues or {}
    tier_bands = {name for name, each in leagues.items() if any(tier.bands for tier in each.tiers)}
    return GroupColumns(
        bool(rewards.bands),
        [*rewards.groups],
        [name for name in rewards.groups if name not in plain],
        [name for name, bands in rewards.groups.items() if bands or name in tier_bands],
        [*leagues],
    )


def with_groups(
    api: Api, board: str, window: str, groupings: Sequence[str], rows: Iterator[Row]
) -> Iterator[Row]:
    """Add `groups` to live rows.

    A member that is on no group's page is looked up, because it may have moved between pages.
    """
    where = {"board": board, "window": window}
    with closing(temporary_database()) as database:
        database.execute(
            "CREATE TABLE places (member, grouping, name, band, move,"
            " PRIMARY KEY (member, grouping))"
        )
        for grouping in groupings:
            for page in _group_pages(api, where, grouping):
                database.executemany(
                    "REPLACE INTO places VALUES (?, ?, ?, ?, ?)",
                    [
                        (row["member"], grouping, page["group"], row.get("band"), row.get("move"))
                        for row in page["entries"]
                    ],
                )
        query = "SELECT grouping, name, band, move FROM places WHERE member = :member"
        while batch := [*islice(rows, READS_MAX // len(groupings))]:
            unknown = []
            for row in batch:
                stored = database.execute(query, row)
                row["groups"] = {
                    name: {"group": group, "band": band, "move": move}
                    for name, group, band, move in stored
                }
                unknown += [(row, name) for name in groupings if name not in row["groups"]]
            reads = [where | {"member": row["member"], "group": name} for row, name in unknown]
            for (row, name), place in zip(unknown, _results(api, reads), strict=True):
                row["groups"][name] = place
            yield from batch


def _group_pages(api: Api, where: Row, grouping: str) -> Iterator[Row]:
    """All pages of all groups. Their first pages share requests, because divisions are small."""
    path = f"/v1/boards/{segment(where['board'])}"
    pages = partial(api.pages, window=where["window"])
    for listed in pages(f"{path}/groups/{segment(grouping)}", limit=GROUPS_AT_ONCE):
        reads = [where | {"group": each["group"], "limit": TOP_MAX} for each in listed["groups"]]
        for first in _results(api, reads):
            yield first
            if cursor := first["next"]:
                group = first["group"]
                yield from pages(f"{path}/entries", cursor, group=group, limit=PAGE_MEMBERS_MAX)


def _results(api: Api, reads: list[Row]) -> list[Row]:
    return with_retries(partial(_read, api, reads))["reads"] if reads else []


def _read(api: Api, reads: list[Row]) -> dict[str, Any]:
    """Only `not_ranked` means that a member has no group."""
    response = api.send("POST", "/v1/ranks", {"reads": reads})
    for result in response["reads"]:
        if result.get("code") not in (None, "not_ranked"):
            raise CommandError(f"{result['detail']} ({result['code']})", document=result)
    return response
