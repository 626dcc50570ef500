"""`tallyring final` shows, exports and verifies final standings."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.display_names import display_name, profiles_option
from cluster.commands.common.merge_status import LABELS, with_merges
from cluster.commands.common.score_cells import score_cells, score_headers
from cluster.commands.common.terminal import (
    CommandError,
    Table,
    json_option,
    plural,
    safe,
    say,
    show_table,
)
from cluster.commands.finals.review import review_line

PUBLIC_KEY = re.compile("[0-9a-fA-F]{64}")
CONFLICT = (
    "CONFLICT: certificates disagree or omit an agent's entries;"
    " run 'tallyring certify' with --revise"
)
generation_option = click.option(
    "--generation", type=click.IntRange(0), help="Board generation. Default: current."
)


class _ShowsByDefault(click.Group):
    """A group in which `final BOARD WINDOW` is `final show BOARD WINDOW`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args and args[0] not in self.commands and args[0] not in ("-h", "--help"):
            args = ["show", *args]
        return super().parse_args(ctx, args)


@click.group(cls=_ShowsByDefault)
def final() -> None:
    """Show, export or verify one window's final standings. The default subcommand is 'show'.

    To list the windows that have final standings, use 'tallyring finals'.
    """


@final.command(
    short_help="Show or export a window's final standings.",
    epilog="Example: tallyring final trophies day:2026-11-30 --output day.jsonl",
)
@click.argument("board")
@click.argument("window")
@generation_option
@click.option(
    "--version", type=click.IntRange(0), help="Version of the final standings. Default: current."
)
@click.option(
    "--offset", default=0, show_default=True, type=click.IntRange(0), help="Rows to skip."
)
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@click.option("--member", help="Show only this member's certified rank, score and band.")
@click.option("--group", help="Rank within a group: NAME:VALUE, or with --member just NAME.")
@click.option(
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write a signed export to this file, or resume an interrupted export.",
)
@profiles_option
@api_options
def show(  # noqa: PLR0913, PLR0917 -- one per option
    api: Api,
    board: str,
    window: str,
    generation: int | None,
    version: int | None,
    offset: int,
    limit: int,
    member: str | None,
    group: str | None,
    output: Path | None,
    profiles: str | None,
) -> None:
    """Show the final standings of BOARD for WINDOW, for example 'day:2026-11-30'.

    The word 'show' is optional. With --output, exits with 0 only if the file is complete and its
    hash and signature are valid.
    """
    path = _path(board, window, "final")
    query = {"generation": generation, "version": version}
    if output is not None and profiles:
        raise click.UsageError(
            "signed exports have no names; use 'board export --final --profiles'"
        )
    if output is not None:
        if member is not None or group is not None:
            raise click.UsageError("--output exports all rows; omit --member and --group")
        if window.startswith("previous:"):  # a resumed export is compared by its window's ID
            window = api.get(path, **query, limit=1)["window"]
            path = _path(board, window, "final")
        _export(api, path, query, output, {"board": board, "window": window, **query})
        return
    if member is not None:
        own = api.get(f"{path}/{segment(member)}", **query, group=group, profiles=profiles)
        api.show(own, lambda: _member(own))
        return
    answer = api.get(path, **query, offset=offset, limit=limit, group=group, profiles=profiles)
    if answer.get("held"):
        answer = with_merges(
            api, answer, offset=offset, limit=limit, group=group, profiles=profiles
        )
    if api.as_json:
        click.echo(json.dumps(answer, ensure_ascii=False))
        return
    for line in _certificate(answer):
        say(line)
    show_table(_rows(answer))


@final.command(
    short_help="Verify an export offline.",
    epilog="Example: tallyring final verify day.jsonl",
)
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.option("--key", help="Require a signature by this public key (hexadecimal).")
@json_option
def verify(file: Path, key: str | None, as_json: bool) -> None:
    """Verify the hash and signature of an exported FILE offline.

    Without --key, prints the signing key so that you can compare it with GET /v1/ring/keys.
    """
    answer = _verified(file, key)
    if as_json:
        click.echo(json.dumps(answer, ensure_ascii=False))
        return
    say(_is_right(answer))
    if key is None:
        say(f"signed with the key {answer['key']}: {answer['public_key']}")
        say("compare it with GET /v1/ring/keys, or pass the ring's key with --key")


@final.command(
    short_help="List changes made after certification.",
    epilog="Example: tallyring final late trophies day:2026-11-30",
)
@click.argument("board")
@click.argument("window")
@generation_option
@click.option(
    "--offset", default=0, show_default=True, type=click.IntRange(0), help="Rows to skip."
)
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@api_options
def late(
    api: Api, board: str, window: str, generation: int | None, offset: int, limit: int
) -> None:
    """List score changes and bans made after WINDOW of BOARD was certified."""
    path = _path(board, window, "late")
    answer = api.get(path, generation=generation, offset=offset, limit=limit)
    api.show(answer, lambda: _late(answer))


def _path(board: str, window: str, what: str) -> str:
    return f"/v1/boards/{segment(board)}/windows/{segment(window)}/{what}"


# --- exporting -----------------------------------------------------------------------------


def _export(
    api: Api, path: str, query: dict[str, Any], output: Path, expected: dict[str, Any]
) -> None:
    from cluster.commands.finals.export import ExportError

    try:
        offset, held = _go_on(output, expected)
        if offset is None:
            _check_newest(api, path, query, output, held)
        else:
            query = {**query, "format": "jsonl", "offset": offset}
            headers = {} if held is None else {"If-Match": f'"{held}"'}
            with output.open("ab") as file:
                api.download(path, query, headers, file.write)
    except ExportError as error:
        raise _wrong(output, str(error), "choose a different --output file") from None
    except OSError as error:
        raise _wrong(output, error.strerror or str(error), "") from None
    answer = _verified(output, None)
    api.show(answer, lambda: f"{_is_right(answer)}\nwritten to {output}")
    with suppress(CommandError):  # the file is complete, which alone decides the exit code
        if api.get(path, generation=query["generation"], limit=1).get("held"):
            say("warning: the window is held for review; pay no prizes from this file", err=True)


def _go_on(output: Path, expected: dict[str, Any]) -> tuple[int | None, str | None]:
    """The row at which an export continues (None where it is whole), and its final's hash.

    What was cut in the middle is taken off the file.
    """
    from cluster.commands.finals.export import read_partial

    partial = read_partial(output, expected)
    if partial is None:
        output.write_bytes(b"")
        return 0, None
    if partial.complete:
        return None, partial.header.hash
    with output.open("r+b") as file:
        file.truncate(partial.size)
    return partial.rows, partial.header.hash


def _check_newest(
    api: Api, path: str, query: dict[str, Any], output: Path, held: str | None
) -> None:
    """Check that a whole file has the requested final, and not an older one."""
    newest = api.get(path, **query, limit=1)["certificate"]
    if held != newest["hash"]:
        why = f"file does not match the current final standings (version {newest['version']})"
        raise _wrong(output, why, "choose a different --output file")


def _verified(path: Path, key: str | None) -> dict[str, Any]:
    """Verify an export and return its description."""
    from cluster.commands.finals.export import ExportError, NewerFormatError, verify

    try:
        export = verify(path)
    except NewerFormatError as error:
        raise _wrong(path, str(error), "upgrade Tallyring to verify this file") from None
    except ExportError as error:
        hint = "the file was changed or is incomplete: export to another file"
        raise _wrong(path, str(error), hint) from None
    except OSError as error:
        raise _wrong(path, error.strerror or str(error), "") from None
    header, end = export.header, export.end
    if key is not None and not PUBLIC_KEY.fullmatch(key.strip()):
        hint = "use a 'public_key' from GET /v1/ring/keys"
        raise _wrong(path, "--key: a public key has 64 hexadecimal digits", hint)
    if key is not None and key.strip().lower() != end.public_key:
        text = f"signing key {end.key} does not match --key"
        hint = "the ring secret has been rotated, or a different ring signed the file"
        raise _wrong(path, text, hint)
    return {
        "ring": header.ring,
        "board": header.board,
        "generation": header.generation,
        "window": header.window,
        "version": header.version,
        "mode": header.certificate.mode,
        "without": header.certificate.without,
        "hash": header.hash,
        "members": header.members,
        "key": end.key,
        "public_key": end.public_key,
    } | ({"uncertain_ranks": export.uncertain_ranks} if export.uncertain_ranks else {})


def _wrong(path: Path, why: str, hint: str) -> CommandError:
    return CommandError(f"{path}: {safe(why)}", hint)


def _label(certificate: dict[str, Any]) -> str:
    """`revised`, or else the mode. A signed export has only the mode and the excluded agents."""
    excludes_nobody = certificate["mode"] == "override" and not certificate["without"]
    return "revised" if certificate.get("revision", excludes_nobody) else certificate["mode"]


def _is_right(answer: dict[str, Any]) -> str:
    uncertain = answer.get("uncertain_ranks")
    return (
        f"{safe(answer['board'])} {safe(answer['window'])}, version {answer['version']}"
        f" ({_label(answer)}): {plural(answer['members'], 'row')}, hash {answer['hash']};"
        " hash and signature are valid"
    ) + (f"; {plural(uncertain, 'uncertain rank')}" if uncertain else "")


# --- tables --------------------------------------------------------------------------------


def _certificate(answer: dict[str, Any]) -> list[str]:
    """The lines above the rows: the certificate and what is pending."""
    signed = answer["certificate"]
    agents = (
        signed["agents"] if isinstance(signed["agents"], list) else [f"{signed['agents']} agents"]
    )
    where = f"{answer['board']} {answer['window']} {safe(answer.get('group', ''))}".rstrip()
    lines = [
        f"{where}: certified, version {signed['version']}, {plural(answer['total'], 'member')}",
        f"hash {signed['hash']}",
        f"{_label(signed)}: agreed by {', '.join(map(safe, agents))}",
    ]
    if signed["mode"] == "override":
        without = (
            ", without " + ", ".join(map(safe, signed["without"])) if signed["without"] else ""
        )
        why = f": {safe(signed['reason'])}" if signed["reason"] else ""
        by = f" by {safe(signed['by'])}" if signed["by"] else ""
        lines.append(f"started at {signed['began_at']}{by}{without}{why}")
    if signed["mode"] == "deadline":
        lines.append(f"certified by a majority without {', '.join(map(safe, signed['without']))}")
    lines += [_other(signed["version"], certificate) for certificate in answer["history"]]
    pending = answer["pending"]
    if pending is not None:
        state = "waiting for " + ", ".join(map(safe, pending["waits_for"]))
        if progress := pending.get("progress"):
            percent = "" if progress["stage"] == "queued" else f", {progress['percent']}%"
            state = safe(progress["stage"]) + percent
        lines.append(f"version {pending['version']} is being certified; {state}")
    if answer["conflict"]:
        lines.append(CONFLICT)
    lines += filter(None, [review_line(answer)])
    if answer["late"]:
        lines.append(
            f"{plural(answer['late'], 'live score')} changed after certification; see 'tallyring"
            " final late'"
        )
    return lines


def _other(shown: int, certificate: dict[str, Any]) -> str:
    """One line about another certified version than the one shown."""
    version = certificate["version"]
    how = "current:" if version > shown else "previous:" if version < shown else "conflicting:"
    return f"{how} version {version}: {certificate['hash']} ({_label(certificate)})"


def _rows(answer: dict[str, Any]) -> Table:
    rows = answer["entries"]
    band = [name for name in ("band", "move") if any(name in row for row in rows)]
    groupings = sorted({name for row in rows for name in row.get("groups", ())})
    named = any("profile" in row for row in rows)
    made = Table(
        ">rank",
        "member",
        *["name"] * named,
        *score_headers(rows),
        *band,
        *map(safe, groupings),
        "reached",
        "",
    )
    for row in rows:
        name = row["member"]
        made.add_row(
            str(row["rank"]),
            "(erased)" if name is None else safe(name),
            *[safe(display_name(row))] * named,
            *score_cells(row["score"]),
            *(safe(row[name] or "") for name in band),
            *(_place(row["groups"].get(name)) for name in groupings),
            row["reached_at"] or "",
            ", ".join(_notes(row)),
        )
    return made


def _notes(row: dict[str, Any]) -> list[str]:
    notes = {"banned": "banned now", "rank_uncertain": "rank uncertain"}
    texts = [text for field, text in notes.items() if row.get(field)]
    if label := LABELS.get(row.get("merged") or ""):
        texts.append(label)
    return texts


def _place(place: dict[str, Any] | None) -> str:
    """A certified place in a group, such as 'DE: 3 of 30 (promoted)'."""
    return "" if place is None else f"{safe(place['group'].partition(':')[2])}: {_rank(place)}"


def _rank(place: dict[str, Any]) -> str:
    rewards = ", ".join(safe(place[name]) for name in ("band", "move") if place.get(name))
    band = rewards and f" ({rewards})"
    return f"{place['rank']} of {place['total']}{band}"


def _member(answer: dict[str, Any]) -> str:
    within = f" in {safe(answer['group'])}" if "group" in answer else ""
    lines = [
        f"{answer['board']} {answer['window']}: certified, version {answer['version']}",
        f"{safe(answer['member'])}: rank {_rank(answer)}{within}, score {to_text(answer['score'])}",
        *(f"{safe(name)} {_place(place)}" for name, place in answer.get("groups", {}).items()),
    ]
    if display_name(answer):
        lines.append(f"name: {safe(display_name(answer))}")
    lines += _notes(answer)
    if answer.get("held"):
        lines.append("the window is held for review")
    if answer["conflict"]:
        lines.append(CONFLICT)
    return "\n".join(lines)


def _moves(entry: dict[str, Any]) -> str:
    """How a late member's groups have changed."""
    before, now = entry.get("final_groups", {}), entry.get("live_groups", {})
    return ", ".join(
        safe(f"{name}: {before.get(name, 'none')} -> {now.get(name, 'none')}")
        for name in sorted(before | now)
        if before.get(name) != now.get(name)
    )


def _late(answer: dict[str, Any]) -> Table | str:
    where = f"{answer['board']} {answer['window']}"
    if not answer["late"] and not answer["banned"]:
        return f"{where}: no changes since certification"
    title = f"{where}: {answer['late']} changed, {answer['banned']} banned since certification"
    made = Table("member", ">certified", ">now", "reached", "", title=title)
    for entry in answer["entries"]:
        made.add_row(
            safe(entry["member"]),
            _score(entry["final_score"]),
            _score(entry["live_score"]),
            entry["reached_at"] or "",
            _moves(entry),
        )
    for entry in answer["banned_entries"]:
        made.add_row(safe(entry["member"]), to_text(entry["score"]), "", "", "banned now")
    return made


def _score(score: Any) -> str:
    return "absent" if score is None else to_text(score)
