"""Compares everything that the regions serve with the model."""

from __future__ import annotations

from collections import Counter
from functools import partial

from tallyring import AsyncClient, FinalDeleted

from tests.property.product.boards import DIVISION_SIZE
from tests.property.product.standings import Seat, band_of, ranked
from tests.property.product.windows import (
    DAY,
    KEEP_FINALS_DAYS,
    SLIDING,
    day_at,
)


class MismatchError(AssertionError):
    """The ring differs from the model. `subject` names a board where that is possible."""

    def __init__(self, subject, actual, expected):
        super().__init__(f"{subject}:\n  ring:  {actual}\n  model: {expected}")
        self.subject = subject


class ResponseError(MismatchError):
    """An agent has rejected a request."""

    def __init__(self, code, detail):
        self.code, self.detail = code, f"{code} for {detail}"
        super().__init__("the response", self.detail, "success")


def expect(subject, actual, expected):
    if actual != expected:
        raise MismatchError(subject, actual, expected)


def checks_of(ring, model, boards):
    """The checks of some boards, in stages, because tiers and seats follow from final standings."""
    views = [
        View(ring, region, board)
        for region in ring.regions
        for board in (*model.view(region).boards.values(), *model.view(region).former_boards)
        if board.name in boards
    ]
    current = [view for view in views if view.board is view.model.boards[view.board.name]]
    yield [check for view in views for check in view.final_checks()]
    yield [check for view in current for check in view.live_checks()]
    if model.is_whole:
        yield [partial(check_payouts, ring, model)]


class View:
    """One board as one region serves it."""

    def __init__(self, ring, region, board):
        self.ring, self.region, self.board = ring, region, board
        self.model, self.definition = board.model, board.definition

    def _subject(self, *details):
        return " ".join([self.board.name, *details, "in", self.region])

    async def _read(self, route, **arguments):
        """A response, or its error code."""
        try:
            return await self.ring.read(route, self.region, board=self.board.name, **arguments)
        except ResponseError as error:
            return error.code

    async def _read_ok(self, subject, route, **arguments):
        response = await self._read(route, **arguments)
        if isinstance(response, str):
            raise MismatchError(subject, response, "a response")
        return response

    def _windows(self):
        """Those of today and yesterday, and the older ones that have had a score."""
        board, now = self.board, self.model.now
        used = [each for each in board.windows.values() if board.table(each).scores]
        return dict.fromkeys([*board.windows_at(now), *board.windows_at(now - DAY), *used])

    def live_checks(self):
        if self.definition.rule == "trend" and self.model.is_splitting:
            return  # trends wait for the end of a split
        for window in self._windows():
            yield partial(self.check_window, window)
            if window.is_open(self.model.now):
                yield from (
                    partial(self.check_groups, window, g) for g in self.definition.groupings
                )
        is_old = self.region in self.model.old_regions
        if SLIDING in self.definition.windows and not (is_old and self._changed_since_release()):
            yield self.check_sliding_window
        if self.definition.has_ranges and not is_old:
            yield self.check_range
        if self.board.yesterday:
            yield self.check_yesterday
        if "league" in self.definition.groupings:
            yield self.check_tiers
        if self.definition.family and self.board is self.board.siblings[0]:
            yield self.check_family

    def _changed_since_release(self):
        """Whether the sliding window has what those of the last release ignore."""
        tables = self.board.all_tables()
        scores = (
            score for bucket in self.board.buckets.values() for score in bucket.scores.values()
        )
        return any(each.disqualified for each in tables) or any(s.was_adjusted for s in scores)

    def final_checks(self):
        for window in () if self.definition.family else self._windows():
            if not window.is_open(self.model.now):
                yield partial(self.check_final, window)

    def _profile(self, member):
        return None if self.definition.has_items else self.model.profiles.get(member)

    def _expect_page(self, subject, page, rows):
        shown = self.definition.shown
        actual = [
            (row["rank"], row["member"], row["score"], (row["profile"] or {}).get("name"))
            for row in page["entries"]
        ]
        expected = [(r.rank, r.member, shown(r.score), self._profile(r.member)) for r in rows]
        expect(subject, actual, expected)
        expect(f"{subject}, total", page["total"], len(rows))

    async def check_window(self, window):
        subject = self._subject(window.id)
        if self.board.has_expired(window):
            page = await self._read("show_page", window=window.id)
            expect(subject, page, "unknown_window")
            return
        page = await self._read_ok(subject, "show_page", window=window.id, profiles=True)
        self._expect_page(subject, page, self.board.rows(window))

    async def check_family(self):
        """The list of a family's boards, and each member's ranks on them."""
        family, window = self.definition.family, self.board.windows_at(self.model.now)[0]
        rows = {each.name: each.rows(window) for each in self.board.siblings}
        subject, query = self._subject(family), {"window": window.id}
        page = await self.ring.read("list_family_boards", self.region, board=family, **query)
        totals = {name: len(its_rows) for name, its_rows in rows.items() if its_rows}
        expect(subject, {row["board"]: row["total"] for row in page["boards"]}, totals)
        for member in sorted({member for board, member in self.model.met if board in rows}):
            page = await self.ring.read(
                "list_member_ranks", self.region, member=member, prefix=family[:-1], **query
            )
            expect(
                f"{subject}: {member}",
                [(row["board"], row["entry"]["rank"]) for row in page["boards"]],
                [(name, row.rank) for name in rows for row in rows[name] if row.member == member],
            )

    async def check_sliding_window(self):
        subject = self._subject(SLIDING)
        page = await self._read_ok(subject, "show_page", window=SLIDING, profiles=True)
        self._expect_page(subject, page, self.board.sliding_rows())

    async def check_range(self):
        """The range of all retained days, which stays in Redis between the changes of one day."""
        days = self.board.retained_days()
        window = f"{days[0].id}..{days[-1].id}"
        subject = self._subject(window)
        page = await self._read_ok(subject, "show_page", window=window, profiles=True)
        self._expect_page(subject, page, self.board.combined_rows(days))
        too_long = f"{day_at(days[0].start - DAY).id}..{days[-1].id}"
        expect(subject, await self._read("show_page", window=too_long), "unknown_window")

    async def check_yesterday(self):
        """A copy that was taken later, as after a restart, is allowed to differ."""
        subject, (taken_at, scores) = self._subject("yesterday"), self.board.yesterday
        window = self.definition.yesterday_window
        page = await self._read_ok(subject, "show_page", window=window, compare="yesterday")
        if page["compared"]["state"] != "taken":
            if taken_at == self.model.now:
                raise MismatchError(subject, page["compared"], "a copy")
            return
        scores = {m: score for m, score in scores.items() if not self.board.is_erased(m)}
        ranks = {row.member: row.rank for row in ranked(self.definition, scores)}
        actual = {row["member"]: row["compared_rank"] for row in page["entries"]}
        expect(subject, actual, {member: ranks.get(member) for member in actual})

    async def check_tiers(self):
        subject = self._subject("tiers")
        page = await self._read_ok(subject, "list_tiers", grouping="league")
        actual = {row["member"]: row["tier"] for row in page["tiers"]}
        members = {member for board, member in self.model.met if board == self.board.name}
        members = {each for each in members | actual.keys() if not self.board.is_erased(each)}
        actual = {member: actual.get(member, "bronze") for member in sorted(members | {*actual})}
        expect(subject, actual, {member: self.board.tier(member) for member in sorted(members)})

    async def check_groups(self, window, grouping):
        if grouping == "league" and not (window.name == "day" and self.model.is_whole):
            return  # while certification waits, so do the seats
        subject, query = self._subject(window.id, grouping), {"window": window.id}
        listed = await self._read_ok(subject, "list_groups", grouping=grouping, **query)
        actual = {}
        for group in listed["groups"]:
            name = group["group"].removeprefix(f"{grouping}:")
            page = await self._read_ok(subject, "show_page", group=f"{grouping}:{name}", **query)
            actual[name] = [(row["rank"], row["member"], row["score"]) for row in page["entries"]]

        rows, groups = self.board.rows(window), self.board.table(window).groups[grouping]
        shown_in = {row[1]: name for name, page in actual.items() for row in page}
        tiers = {m: self.board.tier(m) for m in groups} if grouping == "league" else {}
        names = _group_names(groups, shown_in, tiers)
        expected = {}
        for name in {names[row.member] for row in rows if row.member in names}:
            scores = {row.member: row.score for row in rows if names.get(row.member) == name}
            expected[name] = [
                (row.rank, row.member, self.definition.shown(row.score))
                for row in ranked(self.definition, scores)
            ]
        expect(subject, actual, expected)
        if self.model.is_whole:
            _learn_divisions(subject, groups, names)

    async def check_final(self, window):
        board, subject = self.board, self._subject(window.id, "final standings")
        table = board.table(window)
        page = await self._read("show_final", window=window.id, generation=board.generation)
        if not table.finals:
            # Removed scores and unlikes rank nobody, but can still give a window an empty list.
            may_be_empty = table.scores and not (table.is_imported or board.has_scores(table))
            if not isinstance(page, str):
                expect(subject, page["entries"], [] if may_be_empty else "no list")
            elif page not in ("not_certified", "unknown_window", "final_deleted"):
                raise MismatchError(subject, page, "no list")
            return
        if page == "final_deleted" and _may_be_deleted(board, window):
            return
        if _must_be_deleted(board, window) or isinstance(page, str):
            expect(subject, page, "final_deleted" if _must_be_deleted(board, window) else "a list")
        final = table.finals[-1]
        state = page["certificate"]["version"], page.get("held", False), page["conflict"]
        expect(f"{subject}: version, held, conflict", state, (final.version, final.is_held, False))
        expect(
            subject,
            [(row["rank"], row["member"], row["score"], row["band"]) for row in page["entries"]],
            [
                (rank, None if board.is_erased(member) else member, shown, band_of(rank))
                for rank, member, score in final.rows
                for shown in [self.definition.shown(score)]
            ],
        )
        final.hash = final.hash or page["certificate"]["hash"]
        expect(f"{subject}: hash", page["certificate"]["hash"], final.hash)
        rows = {mine.member: row for mine, row in zip(final.rows, page["entries"], strict=True)}
        for grouping in final.groups:
            places = {
                m: row["groups"][grouping] for m, row in rows.items() if grouping in row["groups"]
            }
            _check_places(f"{subject}: {grouping}", final, grouping, places)


def _may_be_deleted(board, window):
    has_deadline = board.definition.deletes_finals and window.name == "day"
    is_due = has_deadline and board.model.now >= window.end + KEEP_FINALS_DAYS * DAY
    return board.is_deleted or (is_due and board.has_expired(window))


def _must_be_deleted(board, window):
    """A review, a reset or a disruption may delay the deadline of `keep_finals`."""
    is_delayed = board.definition.has_review or board in board.model.former_boards
    is_on_time = board.model.is_whole and not is_delayed
    return board.is_deleted or (is_on_time and _may_be_deleted(board, window))


def _group_names(groups, shown_in, tiers):
    """The name of each member's group. A seat without a known division takes the one shown."""
    names = {}
    for member, group in groups.items():
        if not isinstance(group, Seat):
            names[member] = getattr(group, "name", group)
            continue
        tier, shown = tiers.get(member, group.tier), shown_in.get(member, "")
        if group.is_optional and not shown:
            continue
        is_in_tier = shown.startswith(f"{tier}/")
        names[member] = group.division_in(tier) or (shown if is_in_tier else f"{tier}/?")
    return names


def _learn_divisions(subject, groups, names):
    seats = {m: seat for m, seat in groups.items() if isinstance(seat, Seat)}
    known = {member: names[member] for member in seats if names.get(member, "?")[-1] != "?"}
    overfull = [name for name, size in Counter(known.values()).items() if size > DIVISION_SIZE]
    expect(f"{subject}: overfull divisions", overfull, [])
    for member, seat in seats.items():
        seat.division = known.get(member)


def _check_places(subject, final, grouping, places):
    groups = final.groups[grouping]
    shown_in = {member: place["group"].partition(":")[2] for member, place in places.items()}
    names = _group_names(groups, shown_in, {})
    _learn_divisions(subject, groups, names)
    if grouping == "league":
        listed = {row.member for row in final.rows}
        vacant = Counter(name for member, name in names.items() if member not in listed)
        for member, place in places.items():
            division, count = shown_in[member], place.get("vacant_seats", 0)
            unknown = vacant[division.partition("/")[0] + "/?"]
            if not vacant[division] <= count <= vacant[division] + unknown:
                raise MismatchError(f"{subject}: vacant seats in {division}", count, dict(vacant))
            final.vacant_seats[division] = count
    actual = {
        member: (shown_in[member], place["rank"], place["total"], place["band"], place.get("move"))
        for member, place in places.items()
    }
    expect(subject, actual, final.places(grouping))


async def check_payouts(ring, model):
    """Run the payout job of the prizes guide, and compare its ledger with the released lists."""
    store, ledger = ring.payout_store, ring.payout_ledger
    async with AsyncClient(ring.url(model.home)) as client:
        try:
            async for result in client.final_results(store):
                final, row = result.final, result.row
                places = {"": row, **row.groups} if row else {}
                bands = {name: place.band for name, place in places.items() if place.band}
                ledger[final.board, final.generation, final.window, result.member] = bands
        except FinalDeleted as error:
            raise MismatchError("payouts", error.document, "no missed list") from None
    for board in (*model.boards.values(), *model.former_boards):
        expected = {
            (window, member): bands
            for window, table in board.tables.items()
            if table.finals and not table.finals[-1].is_held
            for member, bands in table.finals[-1].prizes().items()
            if not board.is_erased(member)
        }
        actual = {
            (window, member): bands
            for (name, generation, window, member), bands in ledger.items()
            if (name, generation) == (board.name, board.generation)
            if bands and not board.is_erased(member)
        }
        expect(f"{board.name} payouts", actual, expected)
