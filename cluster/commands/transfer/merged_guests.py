"""Exports the past rows of merged guests under their users.

A merge moves scores only in open windows, so a closed day still lists the guest. A copy adds up its
running windows from the days, and would rank the guest again.

Guests and users are known by their `row_name`, so each board of a family is treated separately.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from agent.boards.definition import Definition
from agent.boards.windows.spec import all_series
from cluster.commands.common.api import Api, segment
from cluster.commands.common.families import member_and_board, row_name
from cluster.commands.common.terminal import CommandError, plural
from cluster.commands.transfer.live_rows import Row, stored_rows

KEEP_GUESTS = "pass --keep-guests to export each window as it is ranked"
CAUSES_SHOWN = 10


def _name(row: Row) -> str:
    return row_name(row["member"], row.get("board"))


class MergedGuests:
    """The merges of one generation. Pass each window to `rows`, oldest first, then call `check`."""

    def __init__(self, api: Api, board: str, generation: int, definition: Definition) -> None:
        self._api, self._board, self._generation = api, board, generation
        self._definition = definition
        self._banned: set[str] = set()
        self._receivers = self._read_receivers()
        self._merged = set(self._receivers).union(*self._receivers.values())
        self._users: dict[str, str] = {}  # of the guests that have rows
        self._newest: dict[str, Row] = {}  # by user, on a `latest` board
        self._causes: dict[str, str] = {}  # by guest, why its rows cannot be copied

    def _read_receivers(self) -> dict[str, set[str]]:
        """By guest, the members that have received its scores."""
        senders: dict[str, str] = {}
        holders = defaultdict[str, set[str]](set)
        for row in self._transfers():
            senders |= dict.fromkeys(row["sent"], _name(row))
            for receipt in row["received"]:
                holders[receipt].add(_name(row))
            if row["banned"]:
                self._banned.add(_name(row))
        receivers: dict[str, set[str]] = {}
        for receipt, guest in senders.items():
            receivers.setdefault(guest, set()).update(holders[receipt])
        return receivers

    def _transfers(self) -> Iterator[Row]:
        path = f"/v1/boards/{segment(self._board)}/transfers"
        try:
            for page in self._api.pages(path, generation=self._generation):
                yield from page["transfers"]
        except CommandError as error:
            if error.document.get("status") not in (403, 404):
                raise
            raise CommandError(
                f"cannot read the merges of {self._board!r}: {error.message}",
                f"use an admin token and an agent newer than 0.10.0, or {KEEP_GUESTS}",
            ) from None

    def _user_of(self, member: str) -> str | None:
        """The end of a chain of merges. If there is none, records the cause."""
        chain = [member]
        while (receivers := self._receivers.get(chain[-1])) is not None:
            if not receivers:
                self._causes[member] = "its merge was interrupted, or its user was erased"
                return None
            if len(receivers) > 1 or not receivers.isdisjoint(chain):
                names = " and ".join(map(repr, sorted(receivers)))
                self._causes[member] = f"concurrent merges gave its scores to {names}"
                return None
            chain.extend(receivers)
        if len(chain) > 1:
            self._users[member] = chain[-1]
        return chain[-1]

    def rows(self, rows: Iterable[Row]) -> Iterator[Row]:
        """One window's rows, with one row for each user and all of its guests."""
        accounts = defaultdict[str, list[Row]](list)
        for row in rows:
            if _name(row) not in self._merged:
                yield row
            elif (user := self._user_of(_name(row))) and user not in self._banned:
                accounts[user].append(row)
        for user, parts in accounts.items():
            parts.sort(key=lambda row: _name(row) == user)  # its own groups win
            row = self._combined(parts)
            if self._definition.rule == "latest":
                self._newest[user] = row
            groups = dict(row.get("groups", {}))
            for part in parts:
                groups |= {name: it for name, it in part.get("groups", {}).items() if it}
            names = member_and_board(user) if "board" in row else {"member": user}
            yield row | names | {"groups": groups}

    def _combined(self, rows: list[Row]) -> Row:
        definition = self._definition
        if definition.rule == "best":
            best = min if definition.order == "low" else max
            return best(rows, key=lambda row: row["sort_key"])
        newest = max(reversed(rows), key=lambda row: row["reached_at"] or "")
        if definition.rule == "latest":
            return newest
        total = sum(definition.score_format.stored(row["score"]) for row in rows)
        return newest | {"score": definition.score_format.show(total)}

    def check(self, since_ms: int) -> None:
        """Raise CommandError if the rows would not add up to the board's running windows.

        Args:
            since_ms: the start of the newest exported window. A season's name selects it even
                after its end, so one that had ended by then is skipped.
        """
        single = (each for each in all_series(self._definition.windows) if not each.repeats)
        ended = {each.name for each in single if each.upcoming(since_ms) is None}
        windows = [each for each in self._definition.windows if each.name not in ended]
        for window in windows if self._users else ():
            for row in stored_rows(self._api, self._board, window.name, self._generation):
                member = _name(row)
                if member in self._users:
                    self._causes[member] = (
                        f"it still has a score in {window.name}, so repeat its merge into"
                        f" {self._users[member]!r}"
                    )
                newest = self._newest.get(member, row)
                if _name(newest) != member and newest["score"] != row["score"]:
                    self._causes.setdefault(
                        _name(newest),
                        f"its score is the latest, but {member!r} kept another in {window.name}",
                    )
        if self._causes:
            shown = sorted(self._causes.items())[:CAUSES_SHOWN]
            raise CommandError(
                f"a copy would be wrong for {plural(len(self._causes), 'merged guest')}: "
                + "; ".join(f"{guest!r}: {cause}" for guest, cause in shown),
                f"repeat these merges, ban these guests to omit their rows, or {KEEP_GUESTS}",
            )
