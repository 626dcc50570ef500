"""Notices that a file was imported before, without an option that now reshapes it.

The agents recognize a repeated import by its rows, so the reshaped rows would be added to the
earlier ones. Dry runs of both readings show which of them is stored.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from agent.boards.definition import Definition
from cluster.commands.common.terminal import CommandError
from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.importing import Summary
from cluster.commands.transfer.problems import SourceError

Values = Mapping[str, Any]  # of `FileOptions`, by name
DryRun = Callable[[Values], Summary]
"""Tries the import with some other options, with `--partial` and without `--replace`."""


def check_earlier_reading(options: FileOptions, definition: Definition, dry_run: DryRun) -> None:
    """Raise CommandError if rows would count twice.

    Past sums need this only for midnights and weeks. Their other shapes keep the rows' times, so
    the agents notice the conflict themselves.
    """
    if not definition.rule_type.additive or not options.results or options.undo:
        return
    if options.period == "week" and _is_stored({"period": "month"}, dry_run):
        raise CommandError(
            "these weeks were already imported as months, and would count twice; nothing was"
            " imported",
            "first remove them: repeat that import's command with --period month --undo",
        )
    if definition.results is None:
        if options.midnights == "dates" and _is_stored({"midnights": "times"}, dry_run):
            raise CommandError(
                "these dates were already imported with their midnights as times, and would count"
                " twice; nothing was imported",
                "first remove them: repeat that import's command with --midnights times --undo",
            )
    elif options.running_totals or options.later_wins:
        plain = {"running_totals": False, "baseline": False, "later_wins": False}
        if not options.id_column and _is_stored(plain, dry_run):
            raise CommandError(
                "rows that --running-totals or --later-wins replaces were already imported, and"
                " would count as well; nothing was imported",
                "a board that keeps results cannot replace them; import into a new board",
            )


def check_stored_totals(options: FileOptions, dry_run: DryRun, preview: Summary) -> None:
    """Leaving out a row does not remove it, if an earlier import of the file included it."""
    leaves_out = options.total_row == "skip" or options.skip_member
    if not (leaves_out and options.past and preview.unchanged) or options.undo:
        return
    if _is_stored({"total_row": "keep", "skip_member": ()}, dry_run):
        raise CommandError(
            "rows that are left out now were already imported, and would stay on the board;"
            " nothing was imported",
            "to add only new rows, use the options of that import. To remove the others from a sum"
            " board, repeat its command with --undo --total-row keep",
        )


def _is_stored(reading: Values, dry_run: DryRun) -> bool:
    """Whether the board has more of another reading than of the command's own."""
    other = _stored_rows(reading, dry_run)
    if other == 0:
        return False
    own = _stored_rows({}, dry_run)
    if other is None:  # the same times with other numbers
        return own == 0
    return other > (own or 0)


def _stored_rows(reading: Values, dry_run: DryRun) -> int | None:
    """How many rows of a reading are stored; None if they conflict with stored ones."""
    try:
        return dry_run(reading).unchanged
    except SourceError as error:  # after any other error, the answer is unknown
        return None if "import_conflict" in error.problems.codes else 0
