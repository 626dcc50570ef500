"""A file that the previous release read correctly gives the same rows today, in every command.

Each version runs its own commands in one process. A stub takes the agent's place and collects the
rows that they send; `test_old_imports.py` has the imports with real agents.
"""

import gzip
import json
from itertools import chain, product
from typing import NamedTuple

import pytest

from tests.compatibility.agent_process import RELEASES, ROOT, run_in
from tests.releases import PREVIOUS_COMMIT

SCRIPT = """
import json, sys
from pathlib import Path
from click.testing import CliRunner
from cluster.cli import main
from cluster.demo.workload import OwnInput
from cluster.tables.records import InputError
try:
    from cluster.commands.common.api import Api
except ModuleNotFoundError:  # in 0.10.0
    from cluster.commands.api import Api

league = {"name": "league", "size": 30, "tiers": [{"name": "gold"}, {"name": "iron"}]}
response = dict.fromkeys(["imported", "changed", "unchanged", "superseded", "max_lag_ms"], 0)
response |= dict.fromkeys(["refused", "replaced", "actors", "erased", "entries"], [])
response |= dict.fromkeys(["corrected", "added_to", "repeats_live", "groups_kept"], [])
response |= dict.fromkeys(["closed", "likes", "as_of"], {})
response |= {"board": "b", "window": "all", "position": "1-1-1", "next": None, "origin": "r:1:0"}

def send(self, method, path, body=None, query=None):
    if body and not (query or {}).get("dry_run"):
        (sent,) = body.values()
        rows.extend([[each] if isinstance(each, str) else [*each.values()][:2] for each in sent])
    definition = {"rule": "best" if "laps" in path else "sum"}
    return response | {"definition": definition | ({"groups": [league]} if "xp" in path else {})}

Api.send = send
for command in json.loads(Path(sys.argv[1]).read_text()):
    rows, error = [], ""
    if command[0] != "demo":
        result = CliRunner().invoke(main, [*command, "--json"])
        error = f"{result.output} {result.exception!r}" * bool(result.exit_code)
        if command[0] == "final" and not error:
            rows = [[json.loads(result.stdout)["hash"]]]
    elif "--header" not in command:  # the previous release has no such option
        try:
            options = {"incomplete": True} if "--incomplete" in command else {}
            entries = [row.entries[0] for row in OwnInput(Path(command[2]), **options).rows()]
            rows = [[entry.member, entry.number] for entry in entries]
        except InputError as cause:
            error = str(cause)
    print(json.dumps(error or sorted(rows)))
"""


class Reader(NamedTuple):
    """A command and a table for it. The first two columns are compared."""

    command: str
    header: list[str]
    cells: list[list]  # of each row, after the name
    tries_odd_names: bool = False


READERS = [
    Reader("board import points", ["member", "score"], [[1250], [40], [7]], tries_odd_names=True),
    Reader(
        "board import laps --results",
        ["member", "score", "at"],
        [[score, "2026-11-30T13:00:00Z"] for score in (61, 58, 70)],
    ),
    Reader("counters import", ["name", "value"], [[1250], [40], [7]]),
    Reader("profile import", ["member", "name"], [["Ann"], ["Zoë"], ["Cy"]]),
    Reader("tier import xp league", ["member", "tier"], [["gold"], ["iron"], ["gold"]]),
    Reader("remove-likes votes --file", ["actor"], [[], [], []], tries_odd_names=True),
    Reader(
        "demo --input", ["member", "add", "region", "board"], [[n, "eu", "xp"] for n in (9, 4, 1)]
    ),
]
NAMES = ["bot1", "bot2", "bot3"]
# Each replaces the first name, from which a reader guesses the format.
ODD_NAMES = ['["X"]bot1', '["X]bot1', "[1]bot", "[TAG]", "007", "Ann Lee", "Zoë", "#1", "O'Neil"]


def lines(rows, delimiter=",", cell="{}", line="{}\n"):
    return "".join(line.format(delimiter.join(map(cell.format, row))) for row in rows)


def quoted(rows):
    return [['"' + str(cell).replace('"', '""') + '"' for cell in row] for row in rows]


def layouts(header, rows):
    """The table as text, by form. A form that ends in `--header` names its columns that way."""
    table, objects = [header, *rows], [dict(zip(header, row, strict=True)) for row in rows]
    plain = {
        "csv": lines,
        "quoted": lambda rows: lines(quoted(rows)),
        "tabs": lambda rows: lines(rows, "\t"),
        "semicolons": lambda rows: lines(rows, ";"),
        "psql -A": lambda rows: lines(rows, "|"),
        "indented": lambda rows: lines(rows, " ", line=" {}\n"),
        "aligned": lambda rows: lines(rows, " ", "{:<12}"),
        "aligned quotes": lambda rows: lines(quoted(rows), " ", "{:<12}", "  {}\n"),
        "comma and space": lambda rows: lines(rows, ", "),
        "trailing comma": lambda rows: lines(rows, line="{},\n"),
        "empty lines": lambda rows: "\n" + lines(rows, line="{}\n\n"),
        "empty cells": lambda rows: lines([*rows, [""] * len(header)], ";"),
        "no last line break": lambda rows: lines(rows).rstrip(),
        "trailing tab": lambda rows: lines(rows, "\t", line="{}\t\n"),
        "arrays": json.dumps,
    }
    return {
        **{form: write(table) for form, write in plain.items()},
        **{f"{form} --header": write(rows) for form, write in plain.items()},
        "psql -t --header": lines(rows, "|", " {:<8} ") + "\n",
        "text formulas --header": lines([f'="{row[0]}"', *row[1:]] for row in rows),
        "jq -c --header": "\n".join(map(json.dumps, rows)),
        "repeated header --header": lines(table),
        "concatenated": lines([*table[:2], header, *table[2:]]),
        "title": "Report of Monday\n\n" + lines(table),
        "sep=": "sep=;\n" + lines(table, ";"),
        "#TYPE": "#TYPE System.Object\n" + lines(quoted(table)),
        "capitals": lines([[name.title() for name in header], *rows]),
        "index column": lines([["", *header], *([n, *row] for n, row in enumerate(rows))]),
        "reversed columns": lines([*reversed(row), "note"] for row in table),
        "names": lines(row[:1] for row in rows),
        "array of names": json.dumps([row[0] for row in rows]),
        "arrays of one name": "\n".join(json.dumps(row[:1]) for row in rows),
        "json": json.dumps(objects),
        "jq": json.dumps(objects, indent=2, ensure_ascii=False),
        "jq .[]": "\n".join(json.dumps(each, indent=2) for each in objects),
        "jq -c .[]": "\n".join(map(json.dumps, objects)),
        "psql json_agg": " " + json.dumps(objects).replace("}, ", "}, \n  ") + "\n\n",
        "keys": json.dumps({row[0]: row[-1] for row in rows}),
        "keys of objects": json.dumps({each[header[0]]: each for each in objects}),
        "response": json.dumps({"data": {"items": objects}, "tags": ["new"], "total": 1297}),
        "pages": "".join(
            json.dumps({"offset": n, "limit": 1, "total": 3, "items": [each]})
            for n, each in enumerate(objects)
        ),
        "first page": json.dumps({"total": 130, "next": "c2", "items": objects}),
    }


ENCODINGS = {
    "utf-8": str.encode,
    "Excel": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "Macintosh": lambda text: text.replace("\n", "\r").encode(),
    "gzip": lambda text: gzip.compress(text.encode()),
}
MAIN_FORMS = ("csv", "csv --header", "quoted --header", "jq")  # in each encoding
PARTIAL_FORMS = ("first page", "response")
FIRST_LINE_FORMS = ("csv --header", "quoted --header", "indented --header", "names")


class Case(NamedTuple):
    command: str
    form: str
    encoding: str
    first_name: str = ""


def tables(reader):
    """Yield each case of a reader, with the file's text and rows."""
    for first in [NAMES[0], *(ODD_NAMES if reader.tries_odd_names else ())]:
        names = [first, *NAMES[1:]]
        rows = [[name, *cells] for name, cells in zip(names, reader.cells, strict=True)]
        for form, text in layouts(reader.header, rows).items():
            if first in ODD_NAMES and form not in FIRST_LINE_FORMS:
                continue
            for encoding in ENCODINGS if first in NAMES and form in MAIN_FORMS else ["utf-8"]:
                yield Case(reader.command, form, encoding, first), text, [row[:2] for row in rows]


def exports():
    """Yield each case of `final verify`, with the file's text and its hash as the only row."""
    text = (RELEASES / PREVIOUS_COMMIT / "final.jsonl").read_text()
    rows = [[json.loads(text.splitlines()[0])["hash"]]]
    forms = {"export": text, "spaced export": text.replace("\n", "\n\n"), "trimmed": text.strip()}
    for form, encoding in product(forms, ENCODINGS):
        yield Case("final verify", form, encoding), forms[form], rows


@pytest.fixture
def files(tmp_path):
    """The command line and the expected rows of every case."""
    headers = {reader.command: ",".join(reader.header) for reader in READERS}
    cases = {}
    for case, text, rows in chain(*map(tables, READERS), exports()):
        (file := tmp_path / str(len(cases))).write_bytes(ENCODINGS[case.encoding](text))
        options = ["--header", headers[case.command]] if case.form.endswith("--header") else []
        cases[case] = [*case.command.split(), str(file), *options], sorted(rows)
    return cases


def misread(tree, files, folder):
    """The cases that a source tree does not read as expected, with its rows or error."""
    (listing := folder / "commands.json").write_text(json.dumps([c for c, _ in files.values()]))
    results = zip(files, run_in(tree, SCRIPT, listing), strict=True)
    return {case: result for case, result in results if result != files[case][1]}


def deciding_options(case):
    """The options for a file that the previous release read with a warning."""
    if case.form == "title" and case.command.startswith("remove-likes"):
        return ["--actor-column", "actor"]
    return ["--incomplete"] if case.form in PARTIAL_FORMS else []


def test_readable_files_stay_readable(previous, files, tmp_path):
    decided = {
        case: ([*command, *deciding_options(case)], rows) for case, (command, rows) in files.items()
    }
    today = misread(ROOT, decided, tmp_path)
    # Only files that fail today can be regressions. Each command's first file is a control.
    controls = {case.command: case for case in reversed(files)}.values()
    suspects = {case: files[case] for case in (*controls, *today)}
    readable = suspects.keys() - misread(previous, suspects, tmp_path)
    assert readable >= {*controls}
    assert {case: today[case] for case in readable & today.keys()} == {}
