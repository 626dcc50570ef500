"""Finds a shorter history that fails in the same way."""

from __future__ import annotations

import time

from tests.property.product import steps_deployment


async def shrink(failure, replay, seconds):
    """Leave out boards and steps for a limited time. `replay` returns a history's failure."""
    deadline_s = time.monotonic() + seconds

    async def still_fails(history):
        nonlocal failure
        if history == failure.history or time.monotonic() > deadline_s:
            return False
        shorter = await replay(history)
        is_same = shorter is not None and shorter.subject == failure.subject
        if is_same:
            failure = shorter
        return is_same

    one_board = _with_one_board(failure)
    undisturbed = _without_operators(one_board)
    for history in (undisturbed._replace(shards=1), undisturbed, one_board):
        if await still_fails(history):
            break

    size = len(failure.history.steps) // 2
    while size:
        start = 0
        while start < len(steps := failure.history.steps):
            shorter = failure.history._replace(steps=steps[:start] + steps[start + size :])
            if not await still_fails(shorter):
                start += size
        size //= 2
    return failure


def _with_one_board(failure):
    """Keep the board that the error names, or else that of the last step."""
    history = failure.history
    names = [each.name for each in history.boards if each.name in failure.subject]
    names += [_board_of(step) for _, step in history.steps[-1:] if _board_of(step)]
    if not names:
        return history
    return history._replace(
        boards=[each for each in history.boards if each.name == names[0]],
        steps=[(now, step) for now, step in history.steps if _board_of(step) in (None, names[0])],
    )


def _board_of(step):
    return getattr(step, "board", None)


def _without_operators(history):
    """Keep only the backups, which rewinds need."""
    steps = [
        (now, step)
        for now, step in history.steps
        if type(step).__module__ != steps_deployment.__name__
        or isinstance(step, steps_deployment.TakeBackup)
    ]
    return history._replace(steps=steps, is_old=False)
