"""Recognizes rows that hold the sum of others: of the file, of a section, or of one date.

A member can be called "Total War", and can have the sum of the others by chance. So each row gets
a verdict, and only `--total-row skip` removes any.
"""

from __future__ import annotations

import shlex
from enum import IntEnum
from typing import NamedTuple

from cluster.commands.terminal import plural
from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.reshaping.column_sums import (
    DISPLAY_ROUNDING,
    UNLABELLED_ROWS_MIN,
    ColumnSums,
)
from cluster.commands.transfer.reshaping.stage import Reading, Stage
from cluster.commands.transfer.reshaping.total_labels import (
    is_bare_label,
    is_everyone,
    is_total_label,
    is_total_phrase,
)
from cluster.tables.errors import InputError
from cluster.tables.records import NULLS

UNLABELLED_TIMES_MIN = 3  # on fewer dates, a member often has the sum of the others by chance

# For each member that may be a total: at how many times it has a row, and what the row looks like.
# `:dated` is false if the whole file counts as one time.
_EVIDENCE = """
WITH candidates AS (
    SELECT label, amount, iif(:dated, time_text, '') AS time FROM rows
    WHERE source = :source AND amount IS NOT NULL AND total < :certain
), times AS (
    SELECT time, total(amount) AS sum, max(amount) AS largest, count(nullif(amount, 0)) AS parts
    FROM candidates GROUP BY time
), suspects AS (
    SELECT label FROM candidates JOIN times USING (time)
    WHERE parts > 1 AND (amount >= largest OR abs(2 * amount - sum) <= :rounding * abs(amount))
), own AS (
    SELECT label, time, total(amount) AS amount, count(nullif(amount, 0)) AS parts
    FROM candidates WHERE label IN suspects GROUP BY label, time
), compared AS (
    SELECT label, amount, largest, sum - amount AS others, times.parts - own.parts AS other_parts
    FROM own JOIN times USING (time)
)
SELECT label, (SELECT count(*) FROM times), count(*),
    sum(abs(amount - others) <= :rounding * abs(amount)),
    sum(abs(amount - others) <= :rounding * abs(amount) AND other_parts > 1),
    sum(other_parts > 0 AND amount >= iif(:dated, largest, others))
FROM compared GROUP BY label
"""


class Verdict(IntEnum):
    """How likely a row is a total."""

    MEMBER = 0
    POSSIBLE = 1  # a warning, even with `--total-row skip`
    IF_SKIPPED = 2  # a last row with a label but another number: no warning, but `skip` removes it
    LIKELY = 3  # a warning, and `skip` removes it
    CERTAIN = 4  # the file is rejected without `--total-row`


class _Evidence(NamedTuple):
    """A row of `_EVIDENCE`. Each field after `label` counts times."""

    label: str
    in_file: int
    present: int
    close: int  # to the sum of the other members, as a report may round it
    close_to_several: int  # and there are at least two others
    leading: int


class TotalRows:
    """Judges the rows of one file: each while it is read, and then all together."""

    def __init__(self, stage: Stage, source: int, columns: int, options: FileOptions) -> None:
        self._stage = stage
        self._source = source
        self._options = options
        self._is_dated = options.is_dated
        self._compares_sums = not (options.count_rows or options.member)
        self._sums = ColumnSums(columns)
        self._section = ColumnSums(columns)
        self._has_labels = False

    def judge(self, reading: Reading, *, is_last: bool) -> Verdict:
        """Compare a row with those before it."""
        label, numbers = reading.label, reading.numbers
        is_labelled = not label or is_total_label(label)
        if is_labelled or is_everyone(label):
            self._has_labels = True
        if self._is_dated and reading.problem and self._lacks_time(reading):
            return Verdict.CERTAIN
        if not self._compares_sums:
            return Verdict.MEMBER
        if is_last and self._sums.match(label, numbers):
            return Verdict.CERTAIN
        if is_labelled and not self._is_dated and self._section.equals(numbers):
            self._section = ColumnSums(len(numbers))
            return Verdict.LIKELY
        amounts = [number or 0.0 for number in numbers]
        self._sums.add(amounts, label, reading.row.line)
        if not self._is_dated:
            self._section.add(amounts)
        return Verdict.IF_SKIPPED if is_last and is_labelled else Verdict.MEMBER

    def resolve(self) -> None:
        """Once the file is staged, remove its totals, or report them as a problem or a doubt."""
        if self._options.total_row == "keep":
            return
        if self._compares_sums:
            self._judge_member_subtotals()
            self._judge_members()
            self._judge_included_total()
        stage = self._stage
        if self._options.total_row == "skip":
            if found := self._find(Verdict.IF_SKIPPED):
                more = f", with {plural(found.rows - 1, 'more such row')}" * (found.rows > 1)
                stage.warnings.append(
                    f"the total row {found.shown} in line {found.line} is left out{more}"
                )
            self._delete(Verdict.IF_SKIPPED)
        elif found := self._find(Verdict.CERTAIN):
            self._delete(Verdict.CERTAIN)
            stage.add_problem(self._source, self._question(found, "skip", ""))
        elif found := self._find(Verdict.LIKELY):
            stage.doubts.append(self._question(found, "skip", ", but is read as a member"))
        if found := self._find(Verdict.POSSIBLE, up_to=Verdict.POSSIBLE):
            stage.doubts.append(self._question(found, None, ", but is read as a member"))

    def _lacks_time(self, reading: Reading) -> bool:
        """Whether the time is replaced by a label, or missing beside one."""
        if reading.row.time_text:
            return is_total_label(reading.row.time_text) or is_everyone(reading.row.time_text)
        has_no_member = self._options.member or reading.label in ("", *NULLS)
        return bool(has_no_member) or is_total_label(reading.label)

    def _judge_member_subtotals(self) -> None:
        """SQL's ROLLUP gives each member's sum a row without a date."""
        if self._is_dated and self._stage.has_problems():
            sums = (
                "SELECT label, round(total(amount), 6) FROM rows"
                " WHERE source = ? AND time_text != '' GROUP BY label"
            )
            condition = f"time_text = '' AND (label, round(amount, 6)) IN ({sums})"
            self._mark(Verdict.CERTAIN, condition, self._source)

    def _judge_members(self) -> None:
        if not (self._is_dated or self._has_labels):
            return
        parameters = {
            "source": self._source,
            "dated": self._is_dated,
            "certain": Verdict.CERTAIN,
            "rounding": DISPLAY_ROUNDING,
        }
        database = self._stage.database
        database.execute("CREATE TABLE verdicts (label PRIMARY KEY, verdict)")
        members = map(_Evidence._make, database.execute(_EVIDENCE, parameters))
        verdicts = ((member.label, self._verdict(member)) for member in members)
        database.executemany("INSERT INTO verdicts VALUES (?, ?)", verdicts)
        for verdict in Verdict.POSSIBLE, Verdict.LIKELY, Verdict.CERTAIN:
            self._mark(verdict, "label IN (SELECT label FROM verdicts WHERE verdict = ?)", verdict)
        database.execute("DROP TABLE verdicts")

    def _verdict(self, member: _Evidence) -> Verdict:
        """The plainer a label is, the less evidence it needs."""
        label = member.label
        is_bare = not label or is_bare_label(label)
        is_regular = 2 * member.present > member.in_file
        if member.close_to_several and 2 * member.close > member.present:
            is_repeated = is_regular and member.close_to_several > 1
            if is_bare or (is_total_label(label) and is_repeated):
                # An undo must accept the command with which version 0.9 imported the totals.
                must_decide = self._is_dated and not self._options.undo
                return Verdict.CERTAIN if must_decide or not label else Verdict.LIKELY
            is_always = is_regular and 10 * member.close >= 9 * member.present
            is_proven = is_always and member.close_to_several >= UNLABELLED_TIMES_MIN
            if is_proven or is_everyone(label) or is_total_phrase(label):
                return Verdict.LIKELY
        # The total of a report that lists only its top members is more than their sum.
        if label and 2 * member.leading > member.present:
            if is_bare:
                return Verdict.LIKELY
            if self._options.total_row == "skip" and (is_total_phrase(label) or is_everyone(label)):
                return Verdict.POSSIBLE
        return Verdict.MEMBER

    def _judge_included_total(self) -> None:
        """Weak evidence counts only if it is the only explanation of `--total-row skip`."""
        has_others = self._find(Verdict.LIKELY) is not None
        row = self._sums.included_total()
        if row and not (self._is_dated and self._has_other_rows(row.member)):
            is_labelled = not row.member or is_total_label(row.member)
            is_likely = is_labelled or (self._sums.rows > UNLABELLED_ROWS_MIN and not has_others)
            verdict = Verdict.LIKELY if is_likely else Verdict.POSSIBLE
            self._mark(verdict, "line = ? AND label = ?", row.line, row.member)
        last = self._find(Verdict.IF_SKIPPED, up_to=Verdict.IF_SKIPPED)
        if last and has_others and last.label and not is_bare_label(last.label):
            query = "UPDATE rows SET total = 0 WHERE source = ? AND total = ?"
            self._stage.database.execute(query, (self._source, Verdict.IF_SKIPPED))

    def _has_other_rows(self, label: str) -> bool:
        query = "SELECT count(*) > 1 FROM rows WHERE source = ? AND label = ?"
        return bool(self._stage.database.execute(query, (self._source, label)).fetchone()[0])

    def _mark(self, verdict: Verdict, condition: str, *values: object) -> None:
        query = f"UPDATE rows SET total = max(total, ?) WHERE source = ? AND {condition}"  # noqa: S608
        self._stage.database.execute(query, (verdict, self._source, *values))

    def _find(self, least: Verdict, up_to: Verdict = Verdict.CERTAIN) -> _Found | None:
        _, line, label, time_text, rows = self._stage.database.execute(
            "SELECT min(position), line, label, time_text, count(*) FROM rows"
            " WHERE source = ? AND total BETWEEN ? AND ?",
            (self._source, least, up_to),
        ).fetchone()
        if not rows:
            return None
        is_time_a_label = is_total_label(time_text) or is_everyone(time_text)
        return _Found(line, time_text if is_time_a_label else label, rows)

    def _delete(self, least: Verdict) -> None:
        query = "DELETE FROM rows WHERE source = ? AND total >= ?"
        self._stage.database.execute(query, (self._source, least))

    def _question(self, found: _Found, choice: str | None, outcome: str) -> InputError:
        place = f"{self._stage.names[self._source]}:{found.line}"
        more = f" (as {'does' if found.rows == 2 else 'do'} {plural(found.rows - 1, 'more row')})"
        cause = f"the row {found.shown} looks like a total of other rows{more * (found.rows > 1)}"
        option = f"--total-row {choice}" if choice else f"--skip-member {shlex.quote(found.label)}"
        remedy = f"pass {option}, or --total-row keep if it is a member"
        suggested = {"--total-row": choice} if choice else None
        return InputError(f"{place}: {cause}{outcome}; {remedy}", suggested)


class _Found(NamedTuple):
    """The first of some rows, and their number."""

    line: int
    label: str
    rows: int

    @property
    def shown(self) -> str:
        return f"{self.label!r:.60}" if self.label else "without a member"
