"""Steps that change stored scores: corrections, imports, rewinds and changes of a board."""

from __future__ import annotations

import json
from collections import defaultdict
from copy import copy
from dataclasses import replace
from math import inf

import pytest

from tests.oracles.scores import score_of
from tests.property.product.board_model import ASSIGNED, Board, TierChange
from tests.property.product.comparison import MismatchError, ResponseError, expect
from tests.property.product.model import REGIONS, require
from tests.property.product.scores import Result, new_score
from tests.property.product.step import Step, step
from tests.property.product.steps_scoring import groups_field
from tests.property.product.windows import (
    ALL,
    DAY,
    GRACE,
    SEASON,
    SLIDING,
    day_at,
    timestamp,
)


def _current_window(board, name):
    if name == "day" and board.has_only_buckets:
        require(not board.model.old_regions)
        return day_at(board.model.now)
    windows = [each for each in board.open_windows(board.model.now) if each.name == name]
    require(windows)
    return windows[0]


def _draw_window(pick, board):
    return pick.one_of(board.open_windows(pick.model.now)).name


def _draw_adjusted_window(pick, board):
    return "day" if board.has_only_buckets and pick.chance(0.5) else _draw_window(pick, board)


@step
class Correct(Step):
    """Sets a score, or removes it if `value` is None. Without `window`, a removal covers all."""

    board: str
    member: str
    value: int | None
    window: str | None = None

    routes = ("set_score", "remove_score", "set_counter", "delete_counter")
    weight = 4.5

    @classmethod
    def draw(cls, pick):
        board = pick.board(lambda each: each.is_adjustable)
        value = None if pick.chance(0.3) else pick.value()
        may_omit = pick.chance(0.4) and (value is None or len(board.definition.windows) == 1)
        window = None if may_omit else _draw_adjusted_window(pick, board)
        return cls(board.name, pick.scored_member(board), value, window)

    def apply(self, model):
        board = model.board(self.board)
        windows = board.open_windows(model.now)
        windows = [_current_window(board, self.window)] if self.window else windows
        model.check_not_erased(self.member, board)
        if board.has_only_buckets and not (
            self.window or self.value is not None or model.old_regions
        ):
            windows += [
                day
                for day in board.retained_days()
                if day.is_open(model.now) or board.bucket(day.start).scores.get(self.member)
            ]
        for window in windows:
            for table in board.changeable_tables(window):
                table.score(self.member).correct(self.value, model.now)
            if self.value is not None and board.definition.groupings:
                board.enter(window, self.member, model.now)
        model.note_score(self.board, self.member)
        model.note("corrections", self.board, self.member)

    async def send(self, ring, model):
        definition, region = model.board(self.board).definition, model.home
        target = {"board": self.board, "member": self.member, "window": self.window}
        if definition.is_counters and self.value is None:
            await ring.write("delete_counter", region, name=self.member)
        elif definition.is_counters:
            await ring.write("set_counter", region, {"value": self.value}, name=self.member)
        elif self.value is None:
            await ring.write("remove_score", region, **target)
        else:
            body = {"score": definition.sent(self.value), "reason": "a lost result"}
            await ring.write("set_score", region, body, **target)


@step
class Discount(Step):
    """Cancels what one region has accepted for a member."""

    board: str
    member: str
    region: str

    routes = ("discount_contribution",)
    weight = 2.5

    @classmethod
    def draw(cls, pick):
        board = pick.board(lambda each: each.stores_keys)
        return cls(board.name, pick.scored_member(board), pick.one_of(REGIONS))

    def apply(self, model):
        board = model.board(self.board)
        require(not board.is_erased(self.member))
        for table in board.all_tables():
            if self.member in table.scores:
                table.scores[self.member].discount(self.region)
        model.note("discounts", self.board, self.member)

    async def send(self, ring, model):
        body = {"board": self.board, "member": self.member, "agent": self.region}
        await ring.write("discount_contribution", model.home, body)


@step
class ImportTotal(Step):
    board: str
    member: str
    value: int
    window: str
    clan: str | None = None
    replaces: bool = False

    routes = ("import_scores",)
    weight = 8

    @classmethod
    def draw(cls, pick):
        board = pick.board(lambda each: each.is_adjustable)
        window = "all" if pick.chance(0.6) else _draw_adjusted_window(pick, board)
        member, clan = pick.scored_member(board), pick.clan(board)
        return cls(board.name, member, 100 + pick.value(), window, clan, pick.chance(0.2))

    def apply(self, model):
        board = model.board(self.board)
        window = _current_window(board, self.window)
        model.check_not_erased(self.member, board)
        for table in board.changeable_tables(window):
            table.score(self.member).import_total(self.value, model.now, replaces=self.replaces)
        if board.definition.groupings:
            board.enter(window, self.member, model.now)
        if self.clan:
            board.table(window).import_clan(
                self.member, self.clan, model.now, replaces=self.replaces
            )
        model.note_score(self.board, self.member)
        model.note("imported totals", self.board, self.member)

    async def send(self, ring, model):
        score = model.board(self.board).definition.sent(self.value)
        body = {"entries": [{"member": self.member, "score": score, **groups_field(self.clan)}]}
        query = {"window": self.window, "replace": self.replaces}
        await ring.write("import_scores", model.home, body, board=self.board, **query)


@step
class ImportRow(Step):
    """A dated result. The same member and time again is a repeat, or replaces the row.

    is_past: it also counts in ended windows.
    """

    board: str
    member: str
    value: int
    at: int
    clan: str | None = None
    is_past: bool = True

    routes = ("import_past", "import_results")
    weight = 11

    @classmethod
    def draw(cls, pick):
        if pick.chance(0.25):
            earlier = pick.earlier(cls)
            definition = pick.model.board(earlier.board).definition
            can_replace = definition.rule == "sum" and not definition.keeps_results
            return replace(earlier, value=pick.value()) if can_replace else earlier
        board = pick.board(lambda d: (d.is_adjustable or d.keeps_results) and not d.is_counters)
        at = pick.days_ago(pick.one_of([0, 1, 1, 2, 3, 9]))
        is_past = board.definition.stores_keys or pick.chance(0.85)
        return cls(
            board.name, pick.scored_member(board), pick.value(), at, pick.clan(board), is_past
        )

    def apply(self, model):
        board = model.board(self.board)
        definition = board.definition
        windows = [each for each in board.windows_at(self.at) if self._accepts(board, each)]
        require(windows)
        model.check_not_erased(self.member, board)
        kind = "history" if self.is_past else "entry"
        result = Result(kind, self.value, self.at, self.member, f"row{self.at}")
        for window in windows:
            table = board.table(window)
            table.score(self.member).add_history(copy(result))
            table.is_imported |= not window.is_open(model.now)
            board.enter(window, self.member, self.at, self.clan, is_history=self.is_past)
        day, bucket = day_at(self.at), board.bucket(self.at)
        takes_day = day in windows or (
            "day" not in definition.windows and (self.is_past or day.is_open(model.now))
        )
        if bucket and takes_day and not board.has_expired(day):
            bucket.score(self.member).add_history(copy(result))
        model.note_score(self.board, self.member)
        if self.is_past:
            model.note("past imports", self.board, self.member)

    def _accepts(self, board, window):
        model = board.model
        if window.is_open(model.now):
            return True
        if not self.is_past or board.has_league_in(window) or board.has_expired(window):
            return False
        table = board.table(window)
        if not board.definition.certifies(window) or table.is_imported:
            return True
        # While regions are apart, only the agents know which windows they can still confirm.
        require(model.is_whole and (table.finals or not table.scores))
        return not table.finals

    async def send(self, ring, model):
        definition = model.board(self.board).definition
        row = {
            "member": self.member,
            "score": definition.sent(self.value),
            "at": timestamp(self.at),
        }
        row |= groups_field(self.clan) | (
            {"key": f"row{self.at}"} if definition.keeps_results else {}
        )
        if self.is_past:
            body, replaces = {"entries": [row]}, definition.stores_keys
            await ring.write("import_past", model.home, body, board=self.board, replace=replaces)
        else:
            await ring.write("import_results", model.home, {"entries": [row]}, board=self.board)


@step
class UndoRow(Step):
    """Undoes a past row. `replaces`: it was imported with several values, so none is compared."""

    board: str
    member: str
    value: int
    at: int
    clan: str | None = None
    replaces: bool = False

    routes = ("undo_past_import",)
    weight = 9

    @classmethod
    def draw(cls, pick):
        def can_undo(row):
            definition = pick.model.board(row.board).definition
            return definition.rule == "sum" and not definition.keeps_results

        row = pick.earlier(ImportRow, can_undo)
        imports = [each for each in pick.history if type(each) is ImportRow and each.at == row.at]
        replaces = len({each.value for each in imports}) > 1
        return cls(row.board, row.member, row.value, row.at, row.clan, replaces)

    def apply(self, model):
        require(model.is_whole)
        board, key = model.board(self.board), f"row{self.at}"
        model.check_not_erased(self.member, board)
        for window in board.windows_at(self.at):
            table = board.table(window)
            score = table.scores.get(self.member)
            if score is None or not self._can_change(board, window, score.has_moved(key)):
                continue
            if score.undo_history(key):
                model.note("undone imports", self.board, self.member)
                if not score and score.corrected_at is None:
                    table.leave_imported_groups(self.member)
        bucket = board.bucket(self.at)
        if bucket and self.member in bucket.scores:
            bucket.scores[self.member].undo_history(key)

    def _can_change(self, board, window, has_moved):
        if window.is_open(board.model.now):
            return True
        is_certified = board.definition.certifies(window) and not board.table(window).is_imported
        return not (is_certified or has_moved or board.has_league_in(window))

    async def send(self, ring, model):
        score = model.board(self.board).definition.sent(self.value)
        row = {"member": self.member, "score": score, "at": timestamp(self.at)}
        body = {"entries": [row | groups_field(self.clan)]}
        query = {"board": self.board, "replace": self.replaces}
        await ring.write("undo_past_import", model.home, body, **query)


@step
class Rewind(Step):
    """Removes what changed on a board between the backups that were taken at two times."""

    board: str
    start: int
    end: int

    routes = ("rewind_scores",)
    weight = 10
    compares = True

    @classmethod
    def draw(cls, pick):
        board = pick.board(lambda each: each.is_adjustable and not each.is_counters)
        times = [*pick.model.backups]
        require(len(times) >= 2)
        return cls(board.name, pick.one_of(times[-3:-1]), times[-1])

    def apply(self, model):
        require(model.is_whole and self.start > model.rewound_at.get(self.board, -inf))
        boards = model.board(self.board).siblings
        backups = [model.backups.get(time) for time in (self.start, self.end)]
        for board in boards:
            require(all(each and (board.name, board.generation) in each.scores for each in backups))
            require(not any(map(board.has_changed_bucket, board.held_windows())))
        require(all(each.shards == model.shards[model.home] for each in backups))
        for board in boards:
            self._rewind(model, board, backups)

    def _rewind(self, model, board, backups):
        identity = board.name, board.generation
        model.rewound_at[board.name] = model.now
        windows = board.open_windows(model.now)
        if board.has_only_buckets:
            require(not model.old_regions)
            windows += board.retained_days()
        held = [] if model.old_regions else board.held_windows()
        held = [each for each in held if each.is_open(self.start)]
        for window in held:
            board.table(window).repaired |= board.table(window).scores.keys()
        windows += held
        for table in (each for window in windows for each in board.changeable_tables(window)):
            start, end = (each.scores[identity].get(board.key_of(table), {}) for each in backups)
            for member, score in table.scores.items():
                if member in end and not board.is_erased(member):
                    empty = new_score(member, board.definition)
                    score.rewind(start.get(member, empty), end[member], self.end)
                    model.note("rewinds", board.name, member)

    async def send(self, ring, model):
        interval = "--from", ring.backup_file(self.start), "--to", ring.backup_file(self.end)
        name = model.board(self.board).definition.defined_name
        await ring.command(model.home, "board", "rewind", name, *interval, "--yes")


@step
class SetTier(Step):
    board: str
    member: str
    tier: str

    routes = ("set_tier", "import_tiers")
    weight = 2
    compares = True

    @classmethod
    def draw(cls, pick):
        board = pick.board(lambda each: "league" in each.groupings)
        return cls(board.name, pick.scored_member(board), pick.tier())

    def apply(self, model):
        board = model.board(self.board)
        model.check_not_erased(self.member)
        board.tier_changes[self.member].append(TierChange(model.now, ASSIGNED, self.tier))
        board.forget_divisions()

    async def send(self, ring, model):
        league = {"board": self.board, "grouping": "league"}
        if model.now // 60 % 2:
            body = {"tier": self.tier}
            await ring.write("set_tier", model.home, body, member=self.member, **league)
        else:
            body = {"tiers": [{"member": self.member, "tier": self.tier}]}
            await ring.write("import_tiers", model.home, body, **league)


@step
class Reset(Step):
    """Starts a new generation, by a reset or by retiring the board and creating it again.

    is_alone: it applies to one board of a family, instead of all.
    """

    board: str
    retires: bool = False
    is_alone: bool = False

    routes = ("reset_board", "retire_board", "create_board")
    weight = 1.7
    compares = True

    @classmethod
    def draw(cls, pick):
        board = pick.board(lambda each: not each.is_counters)
        retires = pick.chance(0.4)
        return cls(board.name, retires, bool(board.definition.family) and pick.chance(0.7))

    def apply(self, model):
        named = model.board(self.board)
        for board in [named] if self.is_alone else named.siblings:
            model.former_boards.append(board)
            new = Board(model, board.definition, board.generation + 1, board.season_end)
            new.own_resets = board.own_resets + self.is_alone
            for window in board.windows.values() if self.is_alone else ():  # they are the family's
                new.table(window).disqualified = board.table(window).disqualified
            model.boards[board.name] = new
            model.note("resets", board.name)

    async def send(self, ring, model):
        board = model.board(self.board)
        name = self.board if self.is_alone else board.definition.defined_name
        if self.retires:
            await ring.write("retire_board", model.home, board=name)
        if self.retires and not self.is_alone:
            document = board.definition.document(board.season_end)
            await ring.write("create_board", model.home, document, board=name)
        else:
            await ring.write("reset_board", model.home, board=name)


@step
class DeleteGenerations(Step):
    board: str

    routes = ("delete_board",)
    weight = 0.8
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(pick.one_of(pick.model.former_boards).name)

    def apply(self, model):
        board = model.board(self.board)
        names = {each.name for each in board.siblings}
        former = [
            each
            for each in model.former_boards
            if each.name in names and each.defined_generation < board.defined_generation
        ]
        require(any(not each.is_deleted for each in former))
        for each in former:
            each.is_deleted = True
        model.note("retention", self.board)

    async def send(self, ring, model):
        board = model.board(self.board)
        name, before = board.definition.defined_name, board.defined_generation
        await ring.write("delete_board", model.home, board=name, before=before, force=True)


@step
class MoveSeasonEnd(Step):
    board: str
    end: int

    routes = ("define_board", "update_board")
    weight = 1
    compares = True

    @classmethod
    def draw(cls, pick):
        board = pick.board(lambda each: SEASON in each.windows)
        return cls(board.name, day_at(pick.model.now).end + pick.one_of([0, 1, 3]) * DAY)

    def apply(self, model):
        board = model.board(self.board)
        require(model.is_whole and model.now + GRACE < min(self.end, board.season_end))
        for each in board.siblings:
            each.season_end = self.end
            each.table(_current_window(each, SEASON))

    async def send(self, ring, model):
        definition = model.board(self.board).definition
        document, name = definition.document(self.end), definition.defined_name
        if model.now // 60 % 2:
            try:
                await ring.write("define_board", model.home, document, board=name)
            except ResponseError as error:  # only an update may shorten a season
                expect(f"the definition of {self.board}", error.code, "board_conflict")
            else:
                return
        patch = {"windows": document["windows"]}
        await ring.write("update_board", model.home, patch, board=name)


@step
class Export(Step):
    board: str
    window: str

    weight = 3

    @classmethod
    def draw(cls, pick):
        board = pick.board()
        return cls(board.name, _draw_window(pick, board))

    def apply(self, model):
        board = model.board(self.board)
        require(model.is_whole)
        for row in board.rows(_current_window(board, self.window)):
            model.note("exports", self.board, row.member)

    async def send(self, ring, model):
        board, file = model.board(self.board), ring.folder / f"export-{model.now}.jsonl"
        await ring.compare([self.board])
        options = "--window", self.window, "--output", file
        await ring.command(model.home, "board", "export", self.board, *options)
        exported = [json.loads(line) for line in file.read_text().splitlines()]
        rows = board.rows(_current_window(board, self.window))
        ring.expect(
            f"the export of {self.board}",
            [(row["rank"], row["member"], row["score"]) for row in exported],
            [(row.rank, row.member, board.definition.shown(row.score)) for row in rows],
        )


@step
class Copy(Step):
    """The export guide's recipe: a new board gets the days and the totals, and is then deleted."""

    board: str

    weight = 2

    @classmethod
    def draw(cls, pick):
        return cls(pick.board(lambda each: each.is_adjustable and "day" in each.windows).name)

    def apply(self, model):
        board = model.board(self.board)
        require(model.is_whole and self._days(board))
        for _, member in self._days(board):
            model.note("exports", self.board, member)

    def _days(self, board):
        """The score by date and member, in the days that are retained, oldest first."""
        days = [each for _, each in sorted(board.windows.items()) if each.name == "day"]
        return {
            (day.id.removeprefix("day:"), row.member): board.table(day).scores[row.member]
            for day in days
            if not board.has_expired(day)
            for row in board.rows(day)
        }

    def _users(self, board):
        """An agent of the last release cannot list merges, so the export keeps the guests."""
        return {} if board.model.home in board.model.old_regions else board.users

    def _accounts(self, board):
        """As `_days`, but with lists of scores, because guests count as their users."""
        accounts = defaultdict(list)
        for (date, member), score in self._days(board).items():
            user = self._users(board).get(member, member)
            if not board.is_hidden(user):
                accounts[date, user].append(score)
        return accounts

    def _combined(self, board, scores):
        definition, values = board.definition, [each.value() for each in scores]
        if definition.rule == "latest":
            return self._newest(board, scores).value()
        return score_of(definition.rule, values, definition.order)

    def _newest(self, board, scores):
        return max(scores, key=lambda it: (it.winner().at, it.member not in self._users(board)))

    def _is_inexact(self, board):
        """Whether the guide says that the export fails."""
        guests = {member for _, member in self._days(board)} & self._users(board).keys()
        now = board.model.now
        seasons = [each for each in board.windows_at(day_at(now).start) if each.name == SEASON]
        running = [board.rows(each) for each in (*board.windows_at(now), *seasons)]
        running += [board.sliding_rows()] if SLIDING in board.definition.windows else []
        ranked = {(row.member, row.score) for rows in running for row in rows}
        if any(board.is_erased(self._users(board)[guest]) for guest in guests):
            return True
        if any(member in guests for member, _ in ranked):
            return True
        if board.definition.rule != "latest":
            return False
        newest = {user: self._newest(board, it) for (_, user), it in self._accounts(board).items()}
        return any(
            member in newest and newest[member].member != member and newest[member].value() != score
            for member, score in ranked
        )

    async def send(self, ring, model):
        board, name = model.board(self.board), f"copy-{model.now}"
        windows = [{"name": "all"}, {"name": "day", "keep": "30d", "certify": False}]
        document = board.definition.document() | {"windows": windows}
        document["groups"] = [each for each in document.get("groups", ()) if "tiers" not in each]
        document.pop("review", None)
        await ring.compare([self.board])
        if self._is_inexact(board):
            options = "--past", "--output", ring.folder / "inexact.jsonl"
            with pytest.raises(MismatchError, match="a copy would be wrong"):
                await ring.command(model.home, "board", "export", self.board, *options)
            return
        await ring.write("create_board", model.home, document, board=name)
        await ring.converge()

        async def export(source, *options):
            file = ring.folder / f"{source}-{model.now}-{options[0]}.jsonl"
            await ring.command(model.home, "board", "export", source, "--output", file, *options)
            return file, [json.loads(line) for line in file.read_text().splitlines()]

        past = ["--past", *["--keep-guests"] * (model.home in model.old_regions)]
        file, _ = await export(self.board, *past)
        await ring.command(model.home, "board", "import", name, file, "--past")
        _, rows = await export(name, *past)
        copied = {(row["date"], row["member"]): row["score"] for row in rows}
        days = {key: self._combined(board, it) for key, it in self._accounts(board).items()}
        shown = board.definition.shown
        expected = {key: shown(score) for key, score in days.items()}
        ring.expect(f"the copied days of {self.board}", copied, expected)

        if board.definition.rule == "sum" and "all" in board.definition.windows and board.rows(ALL):
            file, _ = await export(self.board, "--window", "all")
            await ring.command(model.home, "board", "import", name, file, "--add", "--update")
            _, rows = await export(name, "--window", "all")
            totals = defaultdict(int)  # as the guide says, a removal from `all` is not copied
            for (_, member), score in days.items():
                totals[member] += score
            totals |= {row.member: row.score for row in board.rows(ALL)}
            copied = {row["member"]: row["score"] for row in rows}
            expected = {member: shown(score) for member, score in totals.items()}
            ring.expect(f"the copied totals of {self.board}", copied, expected)
        await ring.write("retire_board", model.home, board=name)
        await ring.write("delete_board", model.home, board=name)
