"""Warns of a change of a board that has less effect than an operator may expect."""

from __future__ import annotations

from collections.abc import Iterator

from agent.boards.catalog import Board, Catalog
from agent.entry import rfc3339
from agent.pairs import shell_word
from agent.retention.former_seasons import former_seasons
from agent.retention.list_expiry import all_retentions, retentions_of
from agent.service.boards.score_limits import coarser_tie_warnings
from agent.service.services import Services


def change_warnings(services: Services, name: str, before: Catalog, after: Catalog) -> list[str]:
    """The warnings about a change that are not losses."""
    old, new = before.find(name), after.find(name)
    if old is None or new is None:
        return []
    return [
        *_unreleased_warnings(services, name, before, after),
        *_unlimited_warnings(services, old, new),
        *_other_dates_warnings(services, old, new),
        *coarser_tie_warnings(old, new),
    ]


def _unreleased_warnings(
    services: Services, name: str, before: Catalog, after: Catalog
) -> Iterator[str]:
    """Warn that ending a board's reviews does not release the windows that are held."""
    exempt = []
    for space in services.certifier.held_windows(name):
        old, new = before.window_of(space), after.window_of(space)
        if old and new and old.review and not new.review:
            exempt.append(old.window.id)
    if exempt:
        more = f" and {len(exempt) - 1} more" if exempt[1:] else ""
        yield (
            f"this change does not release {exempt[0]}{more}; 'tallyring finals' lists the held"
            " windows, and 'tallyring approve' releases each"
        )


def _unlimited_warnings(services: Services, before: Board, after: Board) -> list[str]:
    """Warn if a change leaves lists behind, to which `keep_finals` no longer applies."""
    marks, remaining = services.queue.state.marks, {each.marks for each in after.counted}
    deleted_seasons = {
        counted.series.name
        for counted, _ in all_retentions(before, marks)
        if not counted.series.repeats and marks.deleted(counted.marks)
    }
    names = [
        counted.series.name
        for counted, _ in retentions_of(before)
        if counted.marks not in remaining and counted.series.name not in deleted_seasons
    ]
    remedy = "they are deleted only while the definition has that window"
    if after.retired or after.generation != before.generation:
        command = (
            f"tallyring board delete {shell_word(before.name)} --generation {before.generation}"
        )
        remedy = f"delete them with '{command}'"
    text = f"keep_finals no longer applies to the existing final standings of {', '.join(names)}"
    return [f"{text}; {remedy}"] if names else []


def _other_dates_warnings(services: Services, before: Board, after: Board) -> list[str]:
    """Warn if a season is added again with `keep_finals`, but not with the dates that it had."""
    marks, unchanged = services.queue.state.marks, retentions_of(before)
    warnings = []
    for retention in retentions_of(after):
        former = former_seasons(retention.counted, marks)
        if retention in unchanged or any(each.has_same_dates for each in former):
            continue
        warnings += [
            f"{closed.window} ended at {rfc3339(closed.end_ms)} before it was removed; keep_finals"
            " deletes its final standings only if the season is added with the same dates"
            for counted, closed in former
            if not marks.deleted(counted.marks)
        ]
    return warnings
