"""Corrections, merges, retractions and imports of scores."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import partial
from typing import Any

from tallyring._http.transport import Query, path_of, sought
from tallyring.answers import Corrected, Imported, Retracted, Written, answer
from tallyring.arguments import to_id
from tallyring.default_times import default_times, name_of
from tallyring.entry import Score, json_score, unix_ms
from tallyring.ids import AnyId, Id
from tallyring.importing import Result, import_rows
from tallyring.merges import Merged
from tallyring.methods.base import BaseClient, flag, given


class CorrectionMethods(BaseClient):
    """Changes of stored scores. They are retried, but never queued in the outbox."""

    _correction_us = 0

    async def remove_score(
        self,
        board: str,
        member: Id,
        *,
        window: str | None = None,
        reason: str | None = None,
        at: datetime | int | None = None,
        key: Id | None = None,
    ) -> Corrected:
        """Remove a member's score from one window, or by default from all open windows.

        Corrections are ordered by `at`, then `key`. They are never queued in the outbox. With
        the name of a family, it removes the member's score from each of its boards.
        """
        query = {"window": window, "reason": reason, **self._correction_id(board, member, at, key)}
        return await self._correct("DELETE", board, member, None, query)

    async def set_score(
        self,
        board: str,
        member: Id,
        score: Score,
        *,
        reason: str,
        window: str | None = None,
        data: Any = ...,
        at: datetime | int | None = None,
        key: Id | None = None,
    ) -> Corrected:
        """Set a score in one window. Requires the admin scope.

        `window` is required if the board has several. The score keeps its `data` unless that is
        given; None removes it.
        """
        body = {
            "score": json_score(score),
            "reason": reason,
            **({} if data is ... else {"data": data}),
            **self._correction_id(board, member, at, key),
        }
        return await self._correct("PUT", board, member, body, {"window": window})

    async def merge_member(
        self,
        member: Id,
        *,
        into: Id,
        boards: Iterable[str] | None = None,
        dry_run: bool = False,
        after: Written | str | None = None,
    ) -> Merged:
        """Move a member's scores in open windows to another, such as a guest's to a user.

        Call it again after an exception; a repeat moves only what is new. Without `boards`, it
        covers all that the token allows. `after` waits for the member's last write.
        """
        names = [boards] if isinstance(boards, str) else None if boards is None else [*boards]
        path = path_of("members", to_id("member", member), "merge")
        body = {"into": to_id("into", into), **given(boards=names)}
        query = {"dry_run": flag(dry_run), "after": sought(after)[0]}
        return answer(Merged, await self._request_with_region("POST", path, body, query))

    async def retract_result(self, board: str, member: Id, key: Id) -> Retracted:
        """Permanently retract a result on a `results="keep"` board. Requires the admin scope."""
        path = path_of("boards", board, "results", to_id("member", member), to_id("key", key))
        return answer(Retracted, await self._request_with_region("DELETE", path, None, {}))

    async def import_scores(
        self,
        board: str,
        scores: Mapping[AnyId, Score] | Iterable[tuple[Id, Score]],
        *,
        window: str = "all",
        groups: Mapping[AnyId, Mapping[str, Id | None]] | None = None,
        dry_run: bool = False,
    ) -> Imported:
        """Import current scores, by member, into one window. Requires the admin scope.

        Rejected rows are returned in `refused`. After an exception, earlier rows may be stored;
        repeating an import counts each row once. `groups` holds the members' groups, by member.
        """
        groups_by_id = {to_id("groups", member): row for member, row in (groups or {}).items()}
        pairs = scores.items() if isinstance(scores, Mapping) else scores
        rows = (
            {
                "member": member,
                "score": json_score(score),
                **given(groups=groups_by_id.get(to_id("member", member))),
            }
            for member, score in pairs
        )
        post = partial(self.request, "POST", path_of("boards", board, "import", "scores"))
        return await import_rows(post, rows, window, dry_run=dry_run)

    async def import_results(
        self, board: str, results: Iterable[Result], *, dry_run: bool = False
    ) -> Imported:
        """Like `import_scores`, for dated results on `best`, `latest` and result-keeping boards."""
        rows = (
            {**row, "score": json_score(row["score"]), "at": unix_ms(row["at"])} for row in results
        )
        post = partial(self.request, "POST", path_of("boards", board, "import", "results"))
        return await import_rows(post, rows, None, dry_run=dry_run)

    def _correction_id(
        self, board: str, member: Id, at: datetime | int | None, key: Id | None
    ) -> dict[str, str | int]:
        """Fix `at` and `key` for all retries. Keys increase, to order calls with an equal `at`."""
        client = self._owner or self
        client._correction_us = max(client._correction_us + 1, time.time_ns() // 1000)
        now_ms = round(self._clock() * 1000) if self._clock else time.time_ns() // 1_000_000
        name = name_of(self._clock, str(board), to_id("member", member))
        return {
            "at": default_times.current(name, now_ms) if at is None else unix_ms(at),
            "key": f"{client._correction_us}-{secrets.token_hex(8)}"
            if key is None
            else to_id("key", key),
        }

    async def _correct(
        self, method: str, board: str, member: Id, body: object, query: Query
    ) -> Corrected:
        path = path_of("boards", board, "entries", to_id("member", member))
        return answer(Corrected, await self._request_with_region(method, path, body, query))
