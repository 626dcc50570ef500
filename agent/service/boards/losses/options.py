"""Lists the losses of a change that follow from a board's options, and not from single windows."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from agent.boards.catalog import Board
from agent.boards.definition import MANUAL, Definition
from agent.boards.leagues import BoardLeague, leagues_of
from agent.boards.windows.series import KEYS
from agent.boards.windows.spec import WindowSpec, series_of
from agent.crdt.tier import TIERS_WINDOW
from agent.durations import duration_text, parse_duration
from agent.pairs import shell_word
from agent.service.boards.generations import as_exported
from agent.service.boards.losses.inventory import TierCount, WindowIds
from agent.service.boards.losses.statement import Loss, plural
from agent.service.boards.losses.windows import scored_windows


def option_losses(before: Board, after: Board, stored: WindowIds) -> Iterator[Loss]:
    """The losses of everything but windows and the tiers of a board in use."""
    yield from _restart(before, after)
    yield from _deleted_tiers(before, after, stored)
    old, new = before.definition, after.definition
    if old is None:
        return
    if new is not None:
        yield from _shortened_seasons(old, new)
        yield from _weakened_reviews(old, new)
        if any(series.name == KEYS.name for series in stored):
            yield from _shortened_keys(old, new)
    if any(series.generation == before.generation for series in scored_windows(stored)):
        continued = new if after.generation == before.generation else None
        yield from _score_details(old, continued)
        if continued is not None:
            yield from _divisions_outside_leagues(before, continued, stored)


def _restart(before: Board, after: Board) -> Iterator[Loss]:
    """Defining a retired board does not bring its scores back."""
    generation = before.generation
    if not before.retired or after.retired or before.has_deleted(generation):
        return
    command = f"'tallyring board export {shell_word(after.name)} --generation {generation}'"
    remedy = f"{command} reads the old scores"
    if (old := as_exported(before, generation)) is None:
        remedy = f"If it is defined as before, {remedy}"
    elif (new := as_exported(after, generation)) is not None:
        readable = {counted.marks for counted in new.counted}
        if names := [each.series.name for each in old.counted if each.marks not in readable]:
            listed = ", ".join(names)
            remedy = f"Under this definition, the old scores of {listed} cannot be exported"
    message = f"{after.name} was retired, and starts empty. {remedy}"
    yield Loss("board", "hidden", message, generation)


def _deleted_tiers(before: Board, after: Board, stored: WindowIds) -> Iterator[Loss]:
    for generation in (series.generation for series in stored if series.name == TIERS_WINDOW):
        if after.has_deleted(generation) and not before.has_deleted(generation):
            message = f"the league tiers of generation {generation} are deleted permanently"
            yield Loss("tiers", "deleted", message, generation)


def _shortened_seasons(old: Definition, new: Definition) -> Iterator[Loss]:
    """The seasons that end earlier, including a repeating one that had no end."""
    seasons = {spec.name: spec for spec in old.windows if spec.start}
    for spec in new.windows:
        season = seasons.get(spec.name)
        if season is not None and _end_ms(spec) < _end_ms(season):
            message = (
                f"{spec.name}: ends earlier, at {spec.end} instead of {season.end or 'repeating'}."
                " Once it has ended, it cannot be extended"
            )
            yield Loss("season", "shortened", message, name=spec.name)


def _end_ms(season: WindowSpec) -> int:
    _, _, end_ms = series_of(season).shape_parts
    return end_ms


def _weakened_reviews(old: Definition, new: Definition) -> Iterator[Loss]:
    """The remaining windows whose final standings are no longer held, or for a shorter time."""
    old_ms, new_ms = _review_ms(old), _review_ms(new)
    for name, review_ms in new_ms.items():
        if review_ms >= old_ms.get(name, 0):
            continue
        if review_ms:
            message = f"{name}: the review is shortened from {old.review} to {new.review}"
            yield Loss("review", "shortened", message, name=name)
        else:
            message = f"{name}: the review ends, so new final standings are released unreviewed"
            yield Loss("review", "cancelled", message, name=name)


def _review_ms(definition: Definition) -> dict[str, float]:
    """By window that can have final standings, how long they are held."""
    review = definition.review
    held_ms = inf if review == MANUAL else parse_duration(review, "review") if review else 0
    return {
        spec.name: held_ms if spec.review else 0
        for spec in definition.windows
        if not (spec.endless or spec.slides)
    }


def _divisions_outside_leagues(before: Board, new: Definition, stored: WindowIds) -> Iterator[Loss]:
    """A league has divisions in only one window, so those of the other windows are lost."""
    old = before.definition
    assert old is not None
    scored = {each.name for each in scored_windows(stored) if each.generation == before.generation}
    names = [spec.name for spec in new.windows if spec.name in scored]
    old_groupings = {grouping.name: grouping for grouping in old.groups or ()}
    for league in new.groups or ():
        previous = old_groupings.get(league.name)
        if previous is None or not league.tiers:
            continue
        played = new.league_window(league)
        divided = [old.league_window(previous)] if previous.tiers else names
        if lost := [name for name in names if name in divided and name != played]:
            message = (
                f"{league.name}: the divisions of {', '.join(lost)} can no longer be read, because"
                f" the league is played only in {played}"
            )
            yield Loss("groups", "unreadable", message, name=league.name)


def _shortened_keys(old: Definition, new: Definition) -> Iterator[Loss]:
    if new.key_retention_ms < old.key_retention_ms:
        message = (
            f"idempotency keys are kept for {duration_text(new.key_retention_ms)} instead of"
            f" {duration_text(old.key_retention_ms)}; older ones are deleted permanently"
        )
        yield Loss("keys", "shortened", message)


def _score_details(old: Definition, new: Definition | None) -> Iterator[Loss]:
    """What is stored with the scores but not exported. `new` is None if their generation ends."""
    kept = {grouping.name for grouping in (new and new.groups) or ()}
    remedy = " until the grouping is added again" if new else ""
    for name in (grouping.name for grouping in old.groups or () if grouping.name not in kept):
        message = f"{name}: outside final standings, its groups cannot be read or exported{remedy}"
        yield Loss("groups", "unreadable", message, name=name)
    if new is None:
        if old.results:
            message = "the individual results can no longer be listed or retracted"
            yield Loss("results", "unreadable", message)
        return
    copied = {spec.name for spec in old.windows if spec.keep_yesterday}
    for spec in new.windows:
        if spec.name in copied and not spec.keep_yesterday:
            message = f"{spec.name}: the ranks from the start of today are deleted"
            yield Loss("yesterday", "deleted", message, name=spec.name)


def removed_tiers(before: Board, after: Board) -> Iterator[tuple[BoardLeague, list[str]]]:
    """Each league of `before` with the names of those tiers that `after` does not continue."""
    continued = leagues_of(after) if after.generation == before.generation else []
    kept = {league.grouping.name: league.names for league in continued}
    for league in leagues_of(before):
        remaining = kept.get(league.grouping.name, ())
        if names := [name for name in league.names if name not in remaining]:
            yield league, names


def tier_losses(league: BoardLeague, names: list[str], count: TierCount) -> Iterator[Loss]:
    """The loss of some tiers of a league, unless they are known to be empty."""
    members = sum(count.members[name] for name in names)
    if count.is_exact and not members:
        return
    if count.is_exact:
        who = plural(members, "member")
        tiers = ", ".join(f"{name} {count.members[name]:,}" for name in names)
    else:
        who = f"at least {plural(members, 'member')}" if members else "an unknown number of members"
        tiers = ", ".join(names)
    grouping = league.grouping.name
    message = f"{grouping}: the tiers of {who} are lost ({tiers}), and cannot be exported"
    generation = league.board.generation
    yield Loss("tiers", "unreadable", message, generation, grouping, members_min=members)
