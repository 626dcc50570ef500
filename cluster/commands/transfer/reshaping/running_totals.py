"""Recognizes running totals, such as 12, 24 and 37, and replaces them with their gains."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, pairwise
from operator import attrgetter

from cluster.commands.common.terminal import plural
from cluster.commands.transfer.combining import Combiner
from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.reshaping.dates import DatePlacer
from cluster.commands.transfer.reshaping.stage import Stage
from cluster.commands.transfer.spool import Row
from cluster.commands.transfer.validation import Validator
from cluster.tables.errors import InputError

RISES_MIN = 2  # of one member, unless there are convincingly many
FALLS_PERCENT_MAX = 10  # daily numbers with a weekly pattern fall on at least one day in seven
CONVINCING_RISES_MIN = 5  # of different members; fewer can be chance
LARGE_START_GAINS = 2  # a first total of this many average gains probably includes earlier ones
_IDENTITY = attrgetter("member", "at_ms")


def check_for_running_totals(stage: Stage, answer: str) -> None:
    """Add a problem if members' numbers almost never fall from one time to the next.

    Rows without a time are compared in the order of the file. `answer` has the options that would
    read them as running totals.
    """
    rises, falls, has_series, last, member, total = stage.database.execute(
        "WITH times AS ("
        " SELECT member, coalesce(at_ms, read_ms, position) AS time, max(amount) AS amount"
        " FROM rows WHERE problems IS NULL GROUP BY member, time"
        "), steps AS ("
        " SELECT *, lag(amount) OVER (PARTITION BY member ORDER BY time) AS previous FROM times"
        "), members AS ("
        " SELECT member, total(amount > previous) AS rises, total(amount < previous) AS falls,"
        " max(amount) AS last, total(amount) AS total FROM steps GROUP BY member"
        ") SELECT total(rises), total(falls), total(rises >= ?), max(last * (rises > 0)),"
        " member, total FROM members",
        (RISES_MIN,),
    ).fetchone()
    is_convincing = rises >= CONVINCING_RISES_MIN
    if not (has_series or is_convincing) or 100 * falls > FALLS_PERCENT_MAX * (rises + falls):
        return
    message = (
        f"the numbers look like running totals, with {plural(int(rises), 'rise')} and"
        f" {plural(int(falls), 'fall')}; pass {answer} to count only the gains, which gives"
        f" {member!r:.60} about {last:,.15g}, or --no-running-totals to add the rows up to"
        f" {total:,.15g}"
    )
    stage.reject(message, [answer, "--no-running-totals"])


class Gains:
    """Subtracts from each row the member's previous one, in whichever file that is.

    A row without a gain is left out, because it would rank a member that did nothing. It stays
    if it changes the member's groups, or marks an end of the period that `--replace` overwrites.
    """

    def __init__(
        self, stage: Stage, validator: Validator, dates: DatePlacer, options: FileOptions
    ) -> None:
        self._dates = dates
        self._stage = stage
        self._options = options
        self._format = validator.format
        self._combiner = Combiner(validator.definition, results=True)
        self._starts = self._start_sum = self._changes = self._change_sum = 0
        self._largest_start: Row | None = None

    def replace_totals(self) -> None:
        """Change the staged rows, or add a problem."""
        self._stage.change_scores(self._gains(), reason="no_gain")
        self._check_starts()

    def _gains(self) -> Iterator[tuple[int, int | None]]:
        """A member's last row of each time gets the gain."""
        rows = self._stage.sorted_rows("member, at_ms, position")
        previous: Row | None = None
        partial: Row | None = None  # the member's earlier rows of the same time
        for staged, following in pairwise(chain(rows, [None])):
            assert staged is not None
            total = self._combined(partial, staged.row) if partial else staged.row
            if following and _IDENTITY(following.row) == _IDENTITY(total):
                partial = total
                yield staged.position, None
                continue
            is_end = following is None or following.row.member != total.member
            if previous is None or previous.member != total.member:
                gain = self._start(total)
                is_needed = self._options.replace
            else:
                gain = self._change(previous, total)
                is_needed = total.groups != previous.groups or (is_end and self._options.replace)
            yield staged.position, gain if gain or is_needed else None
            previous, partial = total, None

    def _combined(self, earlier: Row, later: Row) -> Row:
        """One total for two rows of the same member and time."""
        if self._options.sum_rows:
            return self._sum(earlier, later)
        if later.score == earlier.score or self._options.later_wins:
            return later
        if later.at_ms is not None and self._dates.is_in_repeated_hour(later.at_ms):
            return max(earlier, later, key=attrgetter("score"))
        self._reject_conflict(earlier, later)
        return later

    def _sum(self, first: Row, second: Row) -> Row:
        try:
            return self._combiner.combine(first, second)
        except InputError as error:
            self._stage.reject(f"{self._stage.place(second)}: {error}")
            return second

    def _start(self, row: Row) -> int:
        if self._options.baseline:
            return 0
        self._starts += 1
        self._start_sum += abs(row.score)
        if self._largest_start is None or row.score > self._largest_start.score:
            self._largest_start = row
        return row.score

    def _change(self, previous: Row, row: Row) -> int:
        has_fallen = self._first_number(row) < self._first_number(previous)
        if has_fallen and self._options.falls is None:
            self._reject_fall(previous, row)
        is_restart = has_fallen and self._options.falls == "restart"
        try:
            gain = row.score if is_restart else self._combiner.gain(previous, row)
        except InputError as error:
            self._stage.reject(f"{self._stage.place(row)}: {error}")
            return 0
        if gain:
            self._changes += 1
            self._change_sum += abs(gain)
        return gain

    def _first_number(self, row: Row) -> float:
        """Later columns, such as a goal difference, may fall in any case."""
        score = self._format.show(row.score)
        return next(iter(score.values())) if isinstance(score, dict) else score

    def _check_starts(self) -> None:
        """A lifetime total would win the day and the week of the first row."""
        row = self._largest_start
        if row is None or not self._options.results or self._options.baseline is not None:
            return
        average_gain = self._change_sum / max(self._changes, 1)
        if self._start_sum / self._starts > LARGE_START_GAINS * average_gain:
            message = (
                f"the first totals are large, such as {self._shown(row)} for {row.member!r:.60} at"
                f" {row.time_text!r}; pass --baseline if they include earlier gains or continue an"
                " earlier import, or --no-baseline to count them as gains of their dates"
            )
            self._stage.reject(message, ["--baseline", "--no-baseline"])

    def _reject_fall(self, previous: Row, row: Row) -> None:
        cause = (
            f"the total of {row.member!r:.60} falls from {self._shown(previous)} to"
            f" {self._shown(row)}; pass --falls loss to subtract the difference, or --falls restart"
            " if the count started again from 0"
        )
        answers = "--falls loss", "--falls restart"
        self._stage.reject(f"{self._stage.place(row)}: {cause}", answers)

    def _reject_conflict(self, earlier: Row, row: Row) -> None:
        cause = (
            f"{row.member!r:.60} has another running total at {row.time_text!r} in"
            f" {self._stage.place(earlier)}; pass --later-wins if the later row replaces it, or"
            " --sum-rows if they are parts, such as regions"
        )
        self._stage.reject(f"{self._stage.place(row)}: {cause}", ["--later-wins", "--sum-rows"])

    def _shown(self, row: Row) -> object:
        return self._format.show(row.score)
