"""Displays the agent's statement of what a change of a board destroys or hides.

The statement is part of a preview's output. After a real change it goes to standard error, like
the warnings, so that the standard output of a script stays a short summary.
"""

from __future__ import annotations

from typing import Any

from cluster.commands.common.terminal import CommandError, is_interactive, safe, say


def may_lose(planned: dict[str, Any]) -> bool:
    """Whether a previewed change has losses. Unknown losses are an error, never empty."""
    if planned.get("changed", True) and "losses" not in planned:
        raise CommandError("the agent does not state what this change loses", "upgrade the agent")
    return bool(_messages(planned))


def as_confirmed(planned: dict[str, Any] | None) -> dict[str, str]:
    """The query with which the agent rejects a change if its confirmed preview is outdated."""
    tag = (planned or {}).get("losses", {}).get("tag")
    return {"if_losses": tag} if tag else {}


def loss_lines(answer: dict[str, Any]) -> list[str]:
    """A preview's losses, one per line, and how to keep a copy. Empty after a real change."""
    if not answer.get("preview") or not may_lose(answer):
        return []
    items = [f"  - {safe(message)}" for message in _messages(answer)]
    return ["Losses:", *items, *map(safe, answer["losses"]["advice"])]


def warn(answer: dict[str, Any], as_json: bool, confirmed: dict[str, Any] | None = None) -> None:
    """Print a response's warnings, and the losses of a real change, to standard error.

    Args:
        confirmed: the preview that the user has confirmed, which is not repeated.
    """
    warnings, losses = answer.get("warnings", []), _messages(answer)
    displayed = [*confirmed.get("warnings", ()), *_messages(confirmed)] if confirmed else []
    if answer.get("preview") and is_interactive(as_json):
        displayed = losses  # they follow on the same screen
    for warning in warnings:
        if warning not in displayed:
            say(f"warning: {safe(warning)}", err=True)
    if not answer.get("preview") and not as_json:
        for loss in losses:
            if loss not in warnings and loss not in displayed:
                say(f"loss: {safe(loss)}", err=True)


def _messages(answer: dict[str, Any]) -> list[str]:
    return [loss["message"] for loss in answer.get("losses", {}).get("items", ())]
