"""One generation of one board: its windows, groups, tiers and final standings."""

from __future__ import annotations

from collections import defaultdict
from math import inf
from typing import NamedTuple

from tests.property.product.boards import SEASON_END, SEASON_START, TIERS
from tests.property.product.scores import combined_value, new_score
from tests.property.product.standings import Final, Seat, ranked
from tests.property.product.windows import (
    ALL,
    DAY,
    KEEP_DAYS,
    SEASON,
    SLIDING,
    SLIDING_KEEP_DAYS,
    Window,
    day_at,
    sliding_days,
    week_at,
)

INHERITED, PLAYED, ASSIGNED = range(3)  # of two tiers with the same time, the greater wins


class TierChange(NamedTuple):
    since: float
    cause: int
    tier: str
    guest: str = ""


class Clan(NamedTuple):
    """A choice of a member's clan, by an `entry`, by `history` or by an imported `total`."""

    at: float
    name: str
    kind: str = "entry"

    def replaces(self, other):
        """The later choice wins, except that an entry always wins over an imported total."""
        kinds = self.kind, other.kind
        return self.kind == "entry" if {*kinds} == {"entry", "total"} else self > other


class Table:
    """What the members have in one window, or in one day of the sliding window."""

    def __init__(self, definition):
        self.definition = definition
        self.scores = {}
        self.groups = {name: {} for name in definition.groupings}  # a Clan or a Seat by member
        self.released_seats = {}  # by grouping and guest
        self.released_at = {}  # by guest, when a merge last released its seats
        self.disqualified = set()
        self.finals = []
        self.repaired = set()  # the members that were corrected or rewound while it was held
        self.is_imported = False  # it had ended when it received history, so it is not certified

    def score(self, member):
        if member not in self.scores:
            self.scores[member] = new_score(member, self.definition)
        return self.scores[member]

    def name_clan(self, member, clan):
        clans = self.groups["clan"]
        if member not in clans or clan.replaces(clans[member]):
            clans[member] = clan

    def import_clan(self, member, name, now, *, replaces):
        self.name_clan(member, Clan(now, name, "entry" if replaces else "total"))

    def leave_imported_groups(self, member):
        """After an undo, a member without a score leaves. Its division is dissolved."""
        clans, seats = self.groups.get("clan", {}), self.groups.get("league", {})
        if member in clans and clans[member].kind == "history":
            del clans[member]
        if seats.pop(member, None):
            for seat in seats.values():
                seat.division = None

    def seat(self, grouping, member, seat):
        """The first seat wins."""
        seats = self.groups[grouping]
        if member not in seats or seat.seated_at < seats[member].seated_at:
            seats[member] = seat


class Board:
    def __init__(self, model, definition, generation=0, season_end=SEASON_END):
        self.model, self.definition, self.generation = model, definition, generation
        self.name, self.season_end = definition.name, season_end
        self.tables = {}  # by window ID
        self.windows = {}  # by window ID
        self.buckets = {}  # by day, for the sliding window
        self.tier_changes = defaultdict(list)  # by member, those that are not results
        self.yesterday = None  # the ranks at the start of today
        self.users = {}  # by guest, where a merge has moved a score of this board
        self.is_deleted = False
        self.own_resets = 0  # in a family; its other generations began with resets of the family

    @property
    def siblings(self):
        """The boards with the same definition, including this one."""
        name = self.definition.defined_name
        return [each for each in self.model.boards.values() if each.definition.defined_name == name]

    @property
    def defined_generation(self):
        """The generation of the board, or of its family."""
        return self.generation - self.own_resets

    def windows_at(self, time):
        """The fixed windows that contain a time."""
        season = Window(SEASON, SEASON, SEASON_START, self.season_end)
        windows = [ALL, day_at(time), week_at(time), season]
        names = self.definition.windows
        return [each for each in windows if each.name in names and each.start <= time < each.end]

    def open_windows(self, time):
        return [each for each in self.windows_at(time) if each.is_open(self.model.now)]

    def has_expired(self, window):
        keep_days = SLIDING_KEEP_DAYS if SLIDING in self.definition.windows else KEEP_DAYS
        return window.name == "day" and not window.is_open(self.model.now - keep_days * DAY)

    def table(self, window):
        self.windows[window.id] = window
        return self.tables.setdefault(window.id, Table(self.definition))

    def bucket(self, time):
        """The day of the sliding window that contains a time; None without that window."""
        if SLIDING not in self.definition.windows:
            return None
        return self.buckets.setdefault(day_at(time), Table(self.definition))

    @property
    def has_only_buckets(self):
        """Whether it has days only for its sliding window."""
        return SLIDING in self.definition.windows and "day" not in self.definition.windows

    def retained_days(self):
        """Oldest first, up to today."""
        days = (day_at(self.model.now - age * DAY) for age in range(SLIDING_KEEP_DAYS + 2))
        return [day for day in days if not self.has_expired(day)][::-1]

    def changeable_tables(self, window):
        """A window's table, and for a day also its bucket."""
        bucket = self.bucket(window.start) if window.name == "day" else None
        is_shown = window.name in self.definition.windows
        return [*([self.table(window)] if is_shown else []), *([bucket] if bucket else [])]

    def held_windows(self):
        finals = {each: self.table(each).finals for each in self.windows.values()}
        return [window for window, its in finals.items() if its and its[-1].is_held]

    def has_changed_bucket(self, window):
        """Whether a merge or an undone import has changed a closed day only as a bucket.

        A bucket does not keep those apart from its member's own, as a correction would need.
        """
        table, *buckets = self.changeable_tables(window)
        return any(
            (len(score.moved), len(score.history)) != (len(own.moved), len(own.history))
            for bucket in buckets
            for member, score in bucket.scores.items()
            for own in [table.scores.get(member, new_score(member, self.definition))]
        )

    def needs_repair(self, window):
        """Whether a held window's list lacks a correction that a revision would include."""
        table = self.table(window)
        listed = {row.member: row.score for row in table.finals[-1].rows}
        return any(
            table.score(member).value() != listed.get(member)
            for member in table.repaired
            if not self.is_hidden(member, table)
        )

    def all_tables(self):
        return [*self.tables.values(), *self.buckets.values()]

    def enter(
        self,
        window,
        member,
        at,
        clan=None,
        skill=None,
        accepted_at=None,
        *,
        is_history=False,
        in_league=True,
    ):
        """Put a member that has received a score into its groups."""
        table, now = self.table(window), accepted_at or self.model.now
        if clan:
            table.name_clan(member, Clan(at, clan, "history" if is_history else "entry"))
        if skill:
            table.seat("skill", member, Seat(now, skill))
        if in_league and self.has_league_in(window):
            table.seat("league", member, Seat(now))

    def has_league_in(self, window):
        return "league" in self.definition.groupings and window.name == "day"

    def is_hidden(self, member, table=None):
        model = self.model
        scopes = self.name, self.definition.defined_name
        if any((member, each) in model.bans for each in scopes) or (
            table and member in table.disqualified
        ):
            return True
        is_banned = (member, None) in model.bans and not self.definition.has_items
        return self.is_erased(member) or (is_banned and member not in model.erased)

    def is_erased(self, member):
        return member in self.model.erased and self.definition.has_players

    def has_scores(self, table):
        return any(score and not self.is_erased(m) for m, score in table.scores.items())

    def holds_score_of(self, member):
        """Whether a merge of the member is sure to find something, and so to be recorded."""
        kept = [self.table(each) for each in self.windows.values() if not self.has_expired(each)]
        return self.definition.merges_scores and any(each.scores.get(member) for each in kept)

    def has_cells_of(self, member):
        return any(member in table.scores for table in self.all_tables())

    def rows(self, window):
        table = self.table(window)
        scores = {m: score.value() for m, score in table.scores.items() if score}
        visible = {m: score for m, score in scores.items() if not self.is_hidden(m, table)}
        return ranked(self.definition, visible)

    def days_of(self, member, days, *, slides, with_disqualified=False):
        """The member's scores in those days that count. Only a sliding window has all merges."""
        scores = []
        for day in days:
            shown = self.tables.get(day.id)
            table = self.buckets.get(day) if slides or self.has_only_buckets else shown
            is_barred = shown and member in shown.disqualified and not with_disqualified
            if table and member in table.scores and not is_barred:
                score, in_day = table.scores[member], shown and shown.scores.get(member)
                # On `latest`, a guest's score in a closed day never replaces the one that it shows.
                is_kept = self.definition.rule == "latest" and score and in_day
                scores.append(in_day if is_kept else score)
        return scores

    def combined_rows(self, days, *, slides=False):
        scores = {}
        for member in {member for table in self.all_tables() for member in table.scores}:
            own = self.days_of(member, days, slides=slides)
            value = combined_value(member, self.definition, own, slides=slides)
            if value is not None and not self.is_hidden(member):
                scores[member] = value
        return ranked(self.definition, scores)

    def sliding_rows(self):
        return self.combined_rows(sliding_days(self.model.now), slides=True)

    def tier_change(self, member, before=inf):
        """What has decided the member's tier before a time; None if nothing has."""
        changes = [*self.tier_changes[member]]
        for window in self.windows.values():
            finals = self.tables[window.id].finals
            has_had_row = any(row.member == member for final in finals for row in final.rows)
            if (
                has_had_row
                and self.has_league_in(window)
                and (tier := finals[-1].next_tier(member))
            ):
                changes.append(TierChange(window.end, PLAYED, tier))
        return max((each for each in changes if each.since < before), default=None)

    def tier(self, member, before=inf):
        change = self.tier_change(member, before)
        return change.tier if change else TIERS[0]

    def forget_divisions(self):
        """After a change of tiers, members may be reseated, even in the tier that they had."""
        for table in self.tables.values():
            if not table.finals:
                for seat in table.groups.get("league", {}).values():
                    seat.division = None

    def certify_closed_windows(self):
        for window in sorted(self.windows.values(), key=lambda each: each.end):
            table = self.tables[window.id]
            is_due = self.definition.certifies(window) and not window.is_open(self.model.now)
            if is_due and self.has_scores(table) and not (table.finals or table.is_imported):
                for member, seat in table.groups.get("league", {}).items():
                    seat.tier = self.tier(member, window.end)
                table.finals.append(self.draft(window, is_held=self.definition.has_review))
                self._note_final(table.finals[-1])

    def _note_final(self, final):
        for row in final.rows:
            for feature in ("final standings", "review" if final.is_held else "payouts"):
                self.model.note(feature, self.name, row.member)

    def draft(self, window, *, is_held):
        """The next version of a window's final standings."""
        table = self.table(window)
        groups = {
            name: {m: g.name if isinstance(g, Clan) else g for m, g in members.items()}
            for name, members in table.groups.items()
        }
        return Final(self.definition, len(table.finals), self.rows(window), groups, is_held)

    def snapshot(self):
        """The scores that a backup has, by table and member."""
        return {
            self.key_of(table): {member: score.snapshot() for member, score in table.scores.items()}
            for table in self.all_tables()
        }

    def key_of(self, table):
        """A window's ID, or the day of a bucket."""
        return next(key for key, each in (self.tables | self.buckets).items() if each is table)
