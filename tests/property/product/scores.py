"""One member's score in one window: a list of results, and a fold over that list.

Each method is one operation of the manual. docs/reference/concurrent-updates.md and
docs/reference/rewinds.md have the outcomes.
"""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, replace
from math import inf

from tests.oracles.scores import mean_of, score_of


@dataclass(eq=False)
class Result:
    """Something that counts toward a score.

    kind: `entry`, `history` (a past import), `total` (an imported score) or `correction`.
    owner: the member for which it was written. It differs from its holder after a merge.
    key: identifies it, so that a repeat can be recognized.
    ranks: whether it ranks its member even if the score is 0. For an unlike, whether it is stored.
    cancels: the moved result that it takes back from a guest.
    is_undone: it is a past row that counts as never imported, even in a backup.
    undoes: the moved past rows that it takes back from a guest.
    """

    kind: str
    value: int
    at: float
    owner: str
    key: str = ""
    region: str = ""
    actor: str = ""
    ranks: bool = True
    is_discounted: bool = False
    cancels: Result | None = None
    is_undone: bool = False
    undoes: tuple[Result, ...] = ()


class Score:
    """The part that all rules share."""

    def __init__(self, member, definition):
        self.member, self.definition = member, definition
        self.results = []
        self.moved = []  # what merges have taken away
        self.history = []  # the member's own past rows, even those that do not count
        self.seen = {}  # by key, the result that was counted
        self.corrected_at = None  # the time of the last set or removal
        self.ignores_imports = False
        self.was_adjusted = False  # by a correction, an imported total or a rewind

    def __bool__(self):
        """Whether the member has a score."""
        return self.value() is not None

    def value(self):
        raise NotImplementedError

    def snapshot(self):
        """A copy for a backup. It shares the results, so that later discounts apply to it."""
        snapshot = copy(self)
        snapshot.results, snapshot.moved = [*self.results], [*self.moved]
        snapshot.history = [*self.history]
        return snapshot

    def add(self, result):
        """Count an entry or a row of history, unless it is a repeat."""
        if result.key not in self.seen:
            self.seen[result.key] = result
            self._count(result)

    def add_concurrent(self, result, partitioned_at):
        """Count an entry from a region that has received nothing since `partitioned_at`."""
        self.add(result)

    def _count(self, result):
        self.results.append(result)

    def retract(self, key):
        self.seen.setdefault(key, None)
        self.results = [each for each in self.results if each.key != key]

    def correct(self, value, now):
        """Set the score, or remove it if `value` is None."""
        self.results = [] if value is None else [Result("correction", value, now, self.member)]
        self.corrected_at, self.ignores_imports, self.was_adjusted = now, True, True

    def import_total(self, value, now, *, replaces):
        self.was_adjusted = True
        if replaces and (self.ignores_imports or self._has_entries()):
            if self.value() != value:
                self.correct(value, now)
        elif not self.ignores_imports:
            self.results = [each for each in self.results if not self._is_own_total(each)]
            self.results.append(Result("total", value, now, self.member))

    def _is_own_total(self, result):
        return result.kind == "total" and result.owner == self.member

    def _has_entries(self):
        return any(not self._is_own_total(each) for each in self.results)

    def rewind(self, start, end, end_at):
        """Replace what the member had at the end of an interval by what it had at its start.

        History stays, whenever it was imported. A later correction wins over the rewind.
        """
        undone = [row for debt in self.history for row in debt.undoes if row in end.moved]
        history = [*undone, *self.history]  # a debt is meaningless without the row that it undoes
        before, after = start.with_history(history), end.with_history(history)
        is_same = start.corrected_at == end.corrected_at and self._is_same(before, after)
        if is_same or self.corrected_at != end.corrected_at:
            return
        self.moved = [each for each in self.moved if each in start.moved or each not in end.moved]
        self._rewind(before, end, end_at)
        self.corrected_at, self.ignores_imports, self.was_adjusted = start.corrected_at, True, True

    def _is_same(self, before, after):
        return before.value() == after.value()

    def with_history(self, history):
        """An earlier state of the score, as if the rows of a later state had been imported."""
        snapshot = self.snapshot()
        for result in history:
            if result not in self.history:
                snapshot._count(result)
        return snapshot

    def move_to(self, user, now):
        """Merge this guest into a user."""
        results, self.results = self.results, []
        self.moved += results
        self.ignores_imports |= bool(results)
        user.receive(results)

    def receive(self, results):
        self.results += results


class Sum(Score):
    def _counted(self):
        """An imported total includes the history of the whole account."""
        has_total = any(each.kind == "total" for each in self.results + self.moved)
        return [
            each
            for each in self.results
            if not (each.is_discounted or each.is_undone or (has_total and each.kind == "history"))
        ]

    def value(self):
        counted = self._counted()
        total = sum(each.value for each in counted)
        is_listed = any(
            each.ranks and (each in counted or each.is_discounted) for each in self.results
        )
        return total if total or is_listed else None

    def add_concurrent(self, result, partitioned_at):
        """An entry that is concurrent with a removal does not rank its member at a score of 0."""
        if self.corrected_at is not None and self.corrected_at >= partitioned_at:
            result.ranks = False
        self.add(result)

    def _has_entries(self):
        live = (e for e in self._counted() if not self._is_own_total(e) and e.kind != "history")
        return sum(each.value for each in live) != 0

    def add_history(self, result):
        """Count a past row, or the difference to the row that it replaces."""
        if self.definition.keeps_results:
            self.add(result)
            return
        known = self.seen.get(result.key)
        self.seen[result.key] = copy(result)
        if known is not None:
            result.value -= known.value
            result.ranks = False
        self.history.append(result)
        self._count(result)

    def has_moved(self, key):
        return any(each.key == key and not each.is_undone for each in self.moved)

    def undo_history(self, key):
        """Forget a past row; returns whether it was known.

        The user keeps a row that has moved until the merge is repeated, and the guest owes it.
        """
        if self.seen.pop(key, None) is None:
            return False
        rows = [each for each in self.history if each.key == key]
        self.history = [each for each in self.history if each not in rows]
        moved = tuple(each for each in rows if each in self.moved)
        for each in rows:
            each.is_undone = each not in moved
        if moved:
            amount = -sum(each.value for each in moved)
            debt = Result("history", amount, moved[0].at, self.member, ranks=False, undoes=moved)
            self.history.append(debt)  # like the undo itself, it outlasts a rewind
            self._count(debt)
        return True

    def _count(self, result):
        """A corrected score includes the member's history."""
        if result.kind != "history" or result.undoes or self.corrected_at is None:
            self.results.append(result)

    def move_to(self, user, now):
        counted = self._counted()
        self.results = [each for each in self.results if each in counted or each.is_discounted]
        super().move_to(user, now)

    def receive(self, results):
        """After a correction, whatever arrives adds in full."""
        for debt in results:
            if debt.undoes and all(each in self.results for each in debt.undoes):
                for each in (debt, *debt.undoes):
                    each.is_undone = True
        if self.corrected_at is not None:
            results = [replace(each, kind="entry") for each in results]
        self.results += results

    def discount(self, region):
        for result in self.results + self.moved:
            is_own_entry = result.kind == "entry" and result.owner == self.member
            if not is_own_entry or result.region != region or result.is_discounted:
                continue
            if result in self.results:
                result.is_discounted = True
            elif self.corrected_at is None or result.at > self.corrected_at:
                self._take_back(result)  # a later correction would have cancelled it already

    def _take_back(self, result):
        """The user keeps what has moved until the merge is repeated, and the guest owes it."""
        self.moved.remove(result)
        debt = Result("entry", -result.value, result.at, self.member, ranks=False, cancels=result)
        self.results.append(debt)

    def _rewind(self, before, end, end_at):
        for debt in [each for each in self.history + self.results if each.undoes]:
            if not any(each in self.moved for each in debt.undoes):  # the merge is undone
                for each in (debt, *debt.undoes):
                    each.is_undone = True
        if any(self._is_own_total(each) and each not in end.results for each in self.results):
            before.results = [each for each in before.results if not self._is_own_total(each)]
        for debt in [each for each in self.results if each.cancels in end.moved]:
            if debt.cancels not in before.moved:  # the merge is undone, and the discount stays
                self.results.remove(debt)
                before.results = [
                    replace(each, is_discounted=True) if each is debt.cancels else each
                    for each in before.results
                ]
        for result in end.results:
            if result in self.results:
                self.results.remove(result)
            elif result in self.moved and result.kind != "history" and not result.is_discounted:
                self._take_back(result)
        history = [each for each in before.results if each.kind == "history"]
        self.results += [each for each in history if each not in self.moved + self.results]
        before.results = [each for each in before.results if each not in history]
        if before:
            has_total = any(each.kind == "total" for each in before.results)
            self.results.append(
                Result("total" if has_total else "correction", before.value(), end_at, "")
            )


class Mean(Sum):
    def value(self):
        counted = self._counted()
        count = sum(1 if each.ranks else -1 for each in counted)
        return mean_of(sum(each.value for each in counted), count) if count > 0 else None


class Register(Score):
    """A score that is one of its results."""

    def __init__(self, member, definition):
        super().__init__(member, definition)
        self.superseded_before = -inf  # a correction or a rewind overrides older entries
        self.merged_at = -inf

    def _order(self, result):
        """The greater result wins."""
        raise NotImplementedError

    def winner(self):
        return max(self.results, key=self._order)

    def value(self):
        return self.winner().value if self.results else None

    def add_history(self, result):
        if result.kind == "history" and result.key not in self.seen:
            self.history.append(result)
        self.add(result)

    def _count(self, result):
        is_history = result.kind == "history"
        earliest = (self.corrected_at or -inf) if is_history else self.superseded_before
        if result.at >= earliest and self._ranks_a_merged_guest(result):
            self.results.append(result)

    def _ranks_a_merged_guest(self, result):
        return self.beats_moved(result)

    def beats_moved(self, result):
        moved = [each for each in self.moved if each.kind != "total"]
        return all(self._order(result) > self._order(each) for each in moved)

    def correct(self, value, now):
        super().correct(value, now)
        self.superseded_before, self.moved = now, []

    def move_to(self, user, now):
        """The user receives the score like an entry."""
        if self.results:
            user.receive([replace(self.winner(), kind="entry", owner=self.member)])
            self.moved, self.results = self.moved + self.results, []
            self.merged_at, self.ignores_imports = now, True

    def rewind(self, start, end, end_at):
        """A later merge wins too, because the user has received the score."""
        if self.merged_at < end_at:
            super().rewind(start, end, end_at)

    def _is_same(self, before, after):
        winners = [each.results and each.winner() for each in (before, after)]
        return winners[0] == winners[1]

    def _rewind(self, before, end, end_at):
        later = [each for each in self.results if each not in end.results and each.at >= end_at]
        self.results = [each for each in later if each.kind != "total"]
        totals = [each for each in later if each.kind == "total"]
        if totals:
            before.results = [each for each in before.results if each.kind != "total"] + totals
        if before:
            self.results.append(copy(before.winner()))
        self.superseded_before = end_at


class Best(Register):
    def _order(self, result):
        return -result.value if self.definition.order == "low" else result.value

    def _count(self, result):
        """Only an entry that improves the score is stored, unless the board keeps results."""
        stored = [each for each in self.results if each.kind != "total"]
        is_better = all(self._order(result) > self._order(each) for each in stored)
        if is_better or self.definition.keeps_results:
            super()._count(result)

    def _ranks_a_merged_guest(self, result):
        """An entry dated after the merge does. Any other must beat the entries that have moved."""
        if not result.region:  # an imported row
            return self.beats_moved(result)
        moved = [each for each in self.moved if each.kind not in ("total", "correction")]
        is_better = all(self._order(result) > self._order(each) for each in moved)
        return result.at >= self.merged_at or is_better

    def add_concurrent(self, result, partitioned_at):
        """It loses to a concurrent correction, and must beat what a concurrent merge has moved."""
        is_corrected = (self.corrected_at or -inf) > partitioned_at
        is_merged = self.merged_at > partitioned_at
        if not is_corrected and (not is_merged or self.beats_moved(result)):
            self.add(result)


class Latest(Register):
    def _order(self, result):
        return result.at, result.value

    def winner(self):
        """An entry wins over an imported total. History does so only with a later date."""
        totals = [each for each in self.results if each.kind == "total"]
        others = [each for each in self.results if each.kind != "total"]
        latest = max(others or totals, key=self._order)
        return max([latest, *totals], key=self._order) if latest.kind == "history" else latest

    def receive(self, results):
        """The user keeps a score of its own, or one from another guest."""
        if not self.results or self.winner().owner == results[0].owner:
            self.results += results


class Likes(Score):
    """A result's value is the version of its actor's like, which is odd while it is in force."""

    def versions(self):
        versions = {}
        for each in self.results:
            versions[each.actor] = max(each.value, versions.get(each.actor, 0))
        return versions

    def value(self):
        versions = self.versions().values()
        return sum(version % 2 for version in versions) if any(versions) else None

    def next_version(self, actor, *, is_present):
        version = self.versions().get(actor, 0)
        if is_present:
            return version + 1 + version % 2
        return version + version % 2


class Visitors(Score):
    """With a few actors, the estimate is exact."""

    def value(self):
        return len({each.actor for each in self.results}) or None


RULES = {
    "sum": Sum,
    "mean": Mean,
    "best": Best,
    "latest": Latest,
    "distinct": Likes,
    "unique": Visitors,
    "trend": Sum,  # with a few members, the estimate is exact
}


def new_score(member, definition):
    return RULES[definition.rule](member, definition)


def combined_value(member, definition, days, *, slides):
    """The score in a range or sliding window, from a member's scores in its days, oldest first."""
    scored = [*filter(None, days)]
    if definition.rule == "latest":
        own = [day for day in scored if day.winner().owner == member and slides]
        return (own or scored)[-1].value() if scored else None
    if definition.rule in ("sum", "best"):
        values = [day.value() for day in scored]
        return score_of(definition.rule, values, definition.order) if values else None
    score = pooled(member, definition, days)
    if definition.rule == "distinct" and scored:  # a like that was withdrawn ranks its item at 0
        return score.value() or 0
    return score.value()


def pooled(member, definition, days):
    """The results of several days as one score. An unlike cancels the likes of earlier days."""
    score = new_score(member, definition)
    for day in days:
        if definition.rule == "distinct":
            actors = {each.actor for each in day.results if each.ranks}
            score.results = [each for each in score.results if each.actor not in actors]
        score.results += day.results
    return score
