"""Compares the export of each member's data with the model."""

from __future__ import annotations

from functools import partial

from tests.property.product.comparison import ResponseError, expect


async def check_member_exports(ring, model):
    """Export every member, from the regions in turn. Call this after the other comparisons."""
    members = sorted({member for _, member in model.met} | model.profiles.keys())
    regions = ring.regions
    await ring.wait_until(
        [
            partial(_check_export, ring, regions[number % len(regions)], member)
            for number, member in enumerate(members)
        ]
    )


async def _read_export(ring, region, member):
    document = page = await ring.read("export_member", region, member=member)
    while page["next"] is not None:
        page = await ring.read("export_member", region, member=member, cursor=page["next"])
        lists = {name: document[name] + rows for name, rows in page.items() if type(rows) is list}
        document = document | lists | {"profile": document["profile"] or page["profile"]}
    return document


async def _check_export(ring, region, member):
    model, subject = ring.model.view(region), f"the export of {member} in {region}"
    try:
        document = await _read_export(ring, region, member)
    except ResponseError as error:
        expect(subject, error.code, "member_erased" if member in model.erased else "a document")
        return
    expect(f"{subject}: erased", False, member in model.erased)
    expect(f"{subject}: unreadable", document["unreadable"], [])
    name = (document["profile"] or {}).get("name")
    expect(f"{subject}: profile", name, model.profiles.get(member))
    if member in model.merged_into:
        directions = {row["direction"] for row in document["merges"]}
        expect(f"{subject}: merged out", "out" in directions, True)

    boards = [
        each for each in (*model.boards.values(), *model.former_boards) if not each.is_deleted
    ]
    definitions = [board.definition for board in boards if board.definition.has_items]
    of_items = {name for each in definitions for name in (each.name, each.defined_name)}
    bans = {board for banned, board in model.bans if banned == member and board not in of_items}
    expect(f"{subject}: bans", {row["board"] for row in document["bans"] if row["active"]}, bans)
    for board in boards:
        for window in board.windows.values():
            if not board.has_expired(window):
                where = f"{subject}: {board.name} {board.generation} {window.id}"
                rows = _rows_in(document, board, window)
                for section, (actual, expected) in _facts(board, window, member, rows).items():
                    expect(f"{where} {section}", actual, expected)


def _rows_in(document, board, window):
    """The rows of one window, by section."""
    place = {"board": board.name, "generation": board.generation, "window": window.id}
    places = {}
    if family := board.definition.family:
        generation = board.defined_generation
        places["disqualifications"] = place | {"board": family, "generation": generation}
        place |= {"generation": board.own_resets}
        places["scores"] = place | {"family_generation": generation}
    return {
        section: [row for row in rows if places.get(section, place).items() <= row.items()]
        for section, rows in document.items()
        if type(rows) is list
    }


def _facts(board, window, member, rows):
    """By subject, what the export and the model say about a member in one window."""
    definition, table, facts = board.definition, board.table(window), {}
    if definition.rule == "distinct":
        facts["likes"] = (
            {row["liked"] for row in rows["likes"] if row["present"]},
            {
                item
                for item, likes in table.scores.items()
                if likes.versions().get(member, 0) % 2 and not board.is_erased(item)
            },
        )
    if definition.has_items:
        sections = {section for section, its_rows in rows.items() if its_rows} - {"likes"}
        return facts | {"rows of an item": (sections, set())}

    score = table.scores.get(member)
    if definition.rule != "trend" and not any(row["raw"] for row in rows["scores"]):
        facts["score"] = (
            [row["score"] for row in rows["scores"] if row["score"] is not None],
            [definition.shown(score.value())] if score else [],
        )
    if score and "clan" in table.groups:
        clan = table.groups["clan"].get(member)
        facts["clan"] = (
            [row["group"] for row in rows["groups"] if row["grouping"] == "clan"],
            [clan.name] if clan else [],
        )
    facts["disqualified"] = (
        any(row["active"] for row in rows["disqualifications"]),
        member in table.disqualified,
    )
    facts["final standings"] = (
        [(row["version"], row["rank"], row["score"]) for row in rows["final_standings"]],
        [
            (final.version, row.rank, definition.shown(row.score))
            for final in table.finals
            for row in final.rows
            if row.member == member
        ],
    )
    return facts
