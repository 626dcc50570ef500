"""Tells a moderator that a member was merged, so that its player has another ID."""

from __future__ import annotations

from typing import Any

from cluster.commands.common.api import Api, segment
from cluster.commands.common.terminal import CommandError, safe, say

LABELS = {
    "out": "merged out",
    "in": "merged in",
    "both": "merged in and out",
    "unknown": "merge unknown",
}
_NOTICES = {
    "out": "{member} was merged into another member; {verb} that ID too",
    "in": "another member was merged into {member}; {verb} that ID too",
    "both": "{member} was merged into another member, and another into it; {verb} those IDs too",
    "unknown": "could not check whether {member} was merged; if so, {verb} the other ID too",
}


def mention_merge(api: Api, answer: dict[str, Any], verb: str) -> None:
    """Warn on standard error that the other ID of a merged member needs the same action."""
    if (notice := _NOTICES.get(answer.get("merged") or "")) and not api.as_json:
        text = notice.format(member=safe(answer["member"]), verb=verb)
        say(f"warning: {text} (look it up in your account database)", err=True)


def with_merges(api: Api, page: dict[str, Any], **query: Any) -> dict[str, Any]:
    """Read a page of final standings again with `merged` in its rows.

    If that fails, warn and return the page as it is.
    """
    path = f"/v1/boards/{segment(page['board'])}/windows/{segment(page['window'])}/final"
    query |= {"generation": page["generation"], "version": page["certificate"]["version"]}
    try:
        return api.get(path, **query, merges="true")
    except CommandError as error:
        say(f"warning: merged members are unknown: {error.message}", err=True)
        return page
