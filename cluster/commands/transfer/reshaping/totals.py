"""Recognizes rows that hold the sum of others: of the file, of a section, or of one date.

A member can be called "Total War", and can have the sum of the others by chance. So a file with
such a row is rejected until `--total-row` decides.
"""

from __future__ import annotations

import json
import shlex
from typing import NamedTuple

from cluster.commands.common.terminal import plural
from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.reshaping.column_sums import (
    DISPLAY_ROUNDING,
    ColumnSums,
)
from cluster.commands.transfer.reshaping.stage import Reading, Stage
from cluster.commands.transfer.reshaping.total_labels import (
    is_bare_label,
    is_everyone,
    is_total_label,
    is_total_phrase,
)
from cluster.tables.records import NULLS

UNLABELLED_TIMES_MIN = 3  # on fewer dates, a member often has the sum of the others by chance
_ANSWERS = ("--total-row skip", "--total-row keep")

# For each member that may be a total: at how many times it has a row, and what the row looks like.
# `:dated` is false if the whole file counts as one time.
_EVIDENCE = """
WITH candidates AS (
    SELECT label, amount, iif(:dated, time_text, '') AS time FROM rows
    WHERE source = :source AND amount IS NOT NULL AND NOT is_total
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
        self._labelled_end: Reading | None = None
        self._leading_phrase = ""

    def is_total(self, reading: Reading, *, is_last: bool) -> bool:
        """Compare a row with those before it."""
        label, numbers = reading.label, reading.numbers
        is_labelled = not label or is_total_label(label)
        if is_labelled or is_everyone(label):
            self._has_labels = True
        if self._is_dated and reading.problems and self._lacks_time(reading):
            return True
        if not self._compares_sums:
            return False
        if is_last and self._sums.match(label, numbers):
            return True
        if is_labelled and not self._is_dated and self._section.equals(numbers):
            self._section = ColumnSums(len(numbers))
            return True
        amounts = [number or 0.0 for number in numbers]
        self._sums.add(amounts, label, reading.row.line)
        if not self._is_dated:
            self._section.add(amounts)
        if is_last and is_labelled:
            self._labelled_end = reading
        return False

    def resolve(self, *, is_export: bool) -> None:
        """Once the file is staged, remove its totals. Without the option, that is a problem."""
        stage, choice = self._stage, self._options.total_row
        if choice == "keep":
            return
        if self._compares_sums:
            self._mark_member_subtotals()
            self._mark_members()
            self._mark_included_total()
            self._mark_labelled_end()
        if is_export and choice is None:  # a total that was added to an export has no time
            query = "UPDATE rows SET is_total = FALSE WHERE source = ? AND problems IS NULL"
            stage.database.execute(f"{query} AND at_ms IS NOT NULL", (self._source,))
        name = stage.names[self._source]
        if (totals := self._describe()) and choice == "skip":
            stage.warnings.append(f"{name}:{totals} is left out as a total")
        elif totals:
            remedy = "pass --total-row skip, or --total-row keep if it is a member"
            stage.reject(f"{name}:{totals} looks like a total of other rows; {remedy}", _ANSWERS)
        elif choice == "skip" and self._leading_phrase:
            cause = f"{self._leading_phrase!r:.60} may be a total, but is not the sum of the others"
            answers = f"--skip-member {shlex.quote(self._leading_phrase)}", "--total-row keep"
            stage.reject(f"{name}: {cause}; pass {' or '.join(answers)}", answers)
        stage.database.execute("DELETE FROM rows WHERE source = ? AND is_total", (self._source,))

    def _lacks_time(self, reading: Reading) -> bool:
        """Whether the time is replaced by a label, or missing beside one."""
        if reading.row.time_text:
            return is_total_label(reading.row.time_text) or is_everyone(reading.row.time_text)
        has_no_member = self._options.member or reading.label in ("", *NULLS)
        return bool(has_no_member) or is_total_label(reading.label)

    def _mark_member_subtotals(self) -> None:
        """SQL's ROLLUP gives each member's sum a row without a date."""
        if self._is_dated and self._stage.has_invalid_rows():
            sums = (
                "SELECT label, round(total(amount), 6) FROM rows"
                " WHERE source = ? AND time_text != '' GROUP BY label"
            )
            self._mark(f"time_text = '' AND (label, round(amount, 6)) IN ({sums})", self._source)

    def _mark_members(self) -> None:
        if not (self._is_dated or self._has_labels):
            return
        parameters = {"source": self._source, "dated": self._is_dated, "rounding": DISPLAY_ROUNDING}
        members = map(_Evidence._make, self._stage.database.execute(_EVIDENCE, parameters))
        labels = [member.label for member in members if self._is_total_member(member)]
        self._mark("label IN (SELECT value FROM json_each(?))", json.dumps(labels))

    def _is_total_member(self, member: _Evidence) -> bool:
        """The plainer a label is, the less evidence it needs."""
        label = member.label
        is_plain = is_bare_label(label) or is_everyone(label)
        if member.close_to_several and 2 * member.close > member.present:
            if is_plain or not label or is_total_phrase(label):
                return True
            is_regular = 2 * member.present > member.in_file
            is_always = 10 * member.close >= 9 * member.present
            if is_regular and is_total_label(label) and member.close_to_several > 1:
                return True
            if is_regular and is_always and member.close_to_several >= UNLABELLED_TIMES_MIN:
                return True
        # The total of a report that lists only its top members is more than their sum.
        is_leading = 2 * member.leading > member.present
        if is_leading and is_total_phrase(label):
            self._leading_phrase = label
        return is_leading and is_plain

    def _mark_included_total(self) -> None:
        row = self._sums.included_total()
        if row is None or (self._is_dated and self._has_other_rows(row.member)):
            return
        if not row.member or is_total_label(row.member) or not self._describe():
            self._mark("line = ? AND label = ?", row.line, row.member)

    def _mark_labelled_end(self) -> None:
        """A last row such as `Total` may hold an average. `Total War` counts only on request."""
        if (last := self._labelled_end) is None:
            return
        is_bare = not last.label or is_bare_label(last.label)
        if self._options.total_row == "skip":
            is_total = is_bare or not self._describe()
        else:
            is_total = is_bare and not self._has_other_rows(last.label)
        if is_total:
            self._mark("line = ? AND label = ?", last.row.line, last.label)

    def _has_other_rows(self, label: str) -> bool:
        query = "SELECT count(*) > 1 FROM rows WHERE source = ? AND label = ?"
        return bool(self._stage.database.execute(query, (self._source, label)).fetchone()[0])

    def _mark(self, condition: str, *values: object) -> None:
        query = f"UPDATE rows SET is_total = TRUE WHERE source = ? AND {condition}"  # noqa: S608
        self._stage.database.execute(query, (self._source, *values))

    def _describe(self) -> str:
        """The line and the label of the first marked row; empty if there is none."""
        _, line, label, time_text, rows = self._stage.database.execute(
            "SELECT min(position), line, label, time_text, count(*) FROM rows"
            " WHERE source = ? AND is_total",
            (self._source,),
        ).fetchone()
        if not rows:
            return ""
        if is_total_label(time_text) or is_everyone(time_text):
            label = time_text
        shown = f"{label!r:.60}" if label else "without a member"
        more = f", like {plural(rows - 1, 'more row')}," if rows > 1 else ""
        return f"{line}: the row {shown}{more}"
