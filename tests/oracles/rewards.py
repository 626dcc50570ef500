"""The oracle for bands and for ranks within groups. It shares no code with the agent."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Any

Document = Mapping[str, Any]


def expected_band(bands: Sequence[Document], rank: int, total: int) -> str | None:
    """The first band, as written in a definition, that contains a rank."""
    for band in bands:
        ((bound, amount),) = (item for item in band.items() if item[0] != "name")
        ranks = Fraction(str(amount)) * total / 100 if bound.endswith("percent") else amount
        if (rank if bound.startswith("top") else len(range(rank, total + 1))) <= ranks:
            return str(band["name"])
    return None


def band_totals(
    definition: Document, groups: Sequence[Mapping[str, str]], replaced: Mapping[str, int]
) -> dict[str, int]:
    """The totals of a version's bands, by NAME:VALUE and overall by "", given each row's groups.

    Args:
        replaced: the same of the version that it replaces. Only `top` bands need no total.
    """
    bands = {each["name"]: each.get("bands") for each in definition.get("groups") or ()}
    bands[""] = definition.get("bands")
    sizes = Counter(f"{name}:{value}" for row in groups for name, value in row.items())
    sizes[""] = len(groups)
    return {
        key: max(size, replaced.get(key, 0))
        if size and any("top" not in band for band in bands.get(key.partition(":")[0]) or ())
        else size
        for key, size in sizes.items()
    }


def expected_rewards(
    definition: Document,
    ranks: Mapping[str, int],
    groups: Mapping[str, Mapping[str, str]],
    totals: Mapping[str, int] | None = None,
) -> dict[str, dict[str, Any]]:
    """By member, the fields `band` and `groups` that its certified row must have.

    Args:
        ranks: the overall rank of every member.
        groups: by member, its value in each grouping.
        totals: the `band_totals` of a revision.
    """
    totals = totals or {}
    rows: dict[str, dict[str, Any]] = {member: {} for member in ranks}
    for member, rank in ranks.items():
        if definition.get("bands"):
            rows[member]["band"] = expected_band(
                definition["bands"], rank, totals.get("", len(ranks))
            )
        if definition.get("groups"):
            rows[member]["groups"] = {}
    for grouping in definition.get("groups") or ():
        name, members_of = grouping["name"], dict[str, list[str]]()
        for member in ranks:
            if name in groups.get(member, {}):
                members_of.setdefault(groups[member][name], []).append(member)
        for value, members in members_of.items():
            overall = sorted(ranks[member] for member in members)
            for member in members:
                rank, total = overall.index(ranks[member]) + 1, len(members)
                place = {"group": f"{name}:{value}", "rank": rank, "total": total}
                if (kept := totals.get(f"{name}:{value}", total)) > total:
                    place["band_total"] = kept
                if grouping.get("bands"):
                    place["band"] = expected_band(grouping["bands"], rank, kept)
                rows[member]["groups"][name] = place
    return rows
