"""Lists the winners of a certified window, with the reasons to look at them before paying."""

from __future__ import annotations

from typing import Any, NamedTuple

from cluster.commands.common.api import Api, segment
from cluster.commands.common.merge_status import LABELS, with_merges
from cluster.commands.common.terminal import CommandError, safe, say

REVIEWED_MAX = 1_000  # as for jumps
SHOWN_MAX = 10


class Winner(NamedTuple):
    """A winner as a line of text, and whether it is banned, new, a jump or merged into another."""

    line: str
    is_flagged: bool


def winners_of(api: Api, page: dict[str, Any]) -> list[Winner]:
    """The rows of a page with a band or a promotion; the first three if there are none."""
    flags, winners = _jumps(api, page), []
    rows = [*filter(_prizes, page["entries"])] or page["entries"][:3]
    if rows:
        rows_to_last_winner = page["entries"].index(rows[-1]) + 1
        page = with_merges(api, page, limit=rows_to_last_winner)
    merges = {row["member"]: row.get("merged") for row in page["entries"]}
    for row in rows:
        name = row["member"] or "(erased)"
        name = f"{row['profile']['name']} ({name})" if row.get("profile") else name
        flag = "banned" if row.get("banned") else flags.get(row["member"], "")
        merged = merges.get(row["member"])
        marks = ", ".join(filter(None, (flag, LABELS.get(merged or "")))).upper()
        parts = f"{row['rank']:>4}", name, str(row["score"]), ", ".join(_prizes(row)), marks
        # "in" is normal for any account that began as a guest.
        is_flagged = bool(flag) or merged not in (None, "in")
        winners.append(Winner(safe("  ".join(filter(None, parts))), is_flagged))
    return winners


def winner_lines(winners: list[Winner]) -> list[str]:
    """The best winners, and the best flagged ones below them."""
    flagged = [each for each in winners[SHOWN_MAX:] if each.is_flagged]
    lines = [each.line for each in winners[:SHOWN_MAX] + flagged[:SHOWN_MAX]]
    if more := len(winners) - len(lines):
        lines.append(
            f"and {more} more in the top {REVIEWED_MAX:,}, {len(flagged[SHOWN_MAX:])} flagged"
        )
    return lines


def _prizes(row: dict[str, Any]) -> list[str]:
    places = [row, *row.get("groups", {}).values()]
    bands = [place["band"] for place in places if place.get("band")]
    return bands + ["promotion" for place in places if place.get("move") == "up"]


def _jumps(api: Api, page: dict[str, Any]) -> dict[str, str]:
    path = f"/v1/boards/{segment(page['board'])}"
    try:
        if api.get(path)["generation"] != page["generation"]:
            return {}
        jumps = api.get(f"{path}/jumps", window=page["window"], limit=REVIEWED_MAX)
    except CommandError as error:
        say(f"warning: jumps and new members are unknown: {error.message}", err=True)
        return {}
    return {row["member"]: "new" if row["new"] else "jump" for row in jumps["entries"]}
