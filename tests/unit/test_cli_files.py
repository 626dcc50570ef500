"""The CLI reads files as editors, shells and spreadsheets save them."""

import codecs
import gzip
import subprocess
import sys

import pytest
from click.testing import CliRunner

from agent.gossip.ring_secret import name_of_secret, read_secrets
from cluster.cli import main
from cluster.commands.common.api import _clean_token
from cluster.commands.common.terminal import CommandError
from cluster.commands.finals.export import ExportError, read_partial, verify
from cluster.commands.ring.secret_rotation import rotate
from cluster.demo.expected import Entry
from cluster.demo.workload import InputError, OwnInput
from cluster.local_ring.board_spec import BoardSpec
from tests.compatibility.agent_process import RELEASES
from tests.unit.documents import fences, page

EXPORT = RELEASES / "14b558d" / "final.jsonl"
CSV = "region,board,member,add,at\neu,points,zoë,3,1000\n"
encodings = pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])


def save(path, text, encoding="utf-8-sig"):
    path.write_text(text + "\n", encoding=encoding, newline="\r\n")
    return path


@encodings
def test_resaved_export_verifies_unless_its_content_changed(tmp_path, encoding):
    path, text = tmp_path / "final.jsonl", EXPORT.read_text()
    assert verify(save(path, text, encoding)) == verify(EXPORT)
    for changed in (text.replace('"score":7', '"score":8'), text + "\n{}\n"):
        with pytest.raises(ExportError):
            verify(save(path, changed, encoding))


def test_resaved_partial_export_resumes_after_its_last_row(tmp_path):
    lines = EXPORT.read_text().splitlines(keepends=True)
    path = save(tmp_path / "final.jsonl", "".join(lines[:2]))
    partial = read_partial(path)
    assert (partial.rows, partial.complete) == (1, False)
    path.write_bytes(path.read_bytes()[: partial.size] + "".join(lines[2:]).encode())
    assert verify(path) == verify(EXPORT)


@encodings
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("in.csv", CSV),
        ("in.csv", CSV.replace(",", ", ")),
        ("in.csv", "sep=;\nRegion;Board;Member;Add;At\n;;;;\neu;points;zoë;3.00;1000\n"),
        ("in.jsonl", '{"region":"eu","board":"points","member":"zoë","add":3,"at":1000}\n'),
    ],
)
def test_demo_input(tmp_path, name, text, encoding):
    boards = save(tmp_path / "boards.json", '{"points": {"rule": "sum"}}\n', encoding)
    workload = OwnInput(save(tmp_path / name, text, encoding), boards)
    assert workload.boards == {"points": BoardSpec("points", "sum")}
    assert [row.entries for row in workload.rows()] == [(Entry("points", "zoë", 3, 1000),)]


@pytest.mark.parametrize(
    ("option", "field"),
    [
        ('"score": {"min": 0, "max": Infinity}', "score.max"),
        ('"score": {"min": NaN, "max": 1}', "score.min"),
        ('"score": {"min": 0, "max": 1.5}', "score.max"),
        ('"score": {"min": 0, "max": 1e30}', "score"),
        ('"score": []', "score"),
        ('"ties": ["first"]', "ties"),
        ('"grow_only": "false"', "grow_only"),
    ],
)
def test_invalid_definition_names_its_field(tmp_path, option, field):
    boards = save(tmp_path / "boards.json", f'{{"points": {{"rule": "sum", {option}}}}}')
    with pytest.raises(InputError, match=f"points: .*{field}"):
        OwnInput(save(tmp_path / "in.csv", CSV), boards)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("corrupt.csv.gz", gzip.compress(b"")[:10] + b"\xff" * 20),
        ("latin.csv", CSV.encode("latin-1")),
        ("duplicate.csv", CSV.replace(",at", ",add").encode()),
        ("ambiguous.csv", CSV.replace(",3,", ",3.000,").encode()),
        ("board.csv", CSV.replace("points", "Points ").encode()),
        ("nested.jsonl", b"[" * 100_000),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_demo_input_names_its_file(tmp_path, name, content):
    (tmp_path / name).write_bytes(content)
    with pytest.raises(InputError, match=name):
        OwnInput(tmp_path / name)


def test_rotation_continues_with_a_resaved_secret_file(tmp_path):
    old, new = "a" * 32, "b" * 32
    path = save(tmp_path / "secret", f"# new: {name_of_secret(new.encode())}\n{old}\n{new}\n")
    rotate(None, path, "switch", None, None, dry_run=False)
    assert read_secrets(path) == (new.encode(), old.encode())


def test_token_is_stripped_and_never_printed():
    assert _clean_token(codecs.BOM_UTF8.decode() + "abc\r\n\r") == "abc"
    with pytest.raises(CommandError) as raised:
        _clean_token("abc\ndef")
    assert "abc" not in raised.value.message


def test_export_in_an_unknown_format_is_reported_as_newer(tmp_path):
    text = EXPORT.read_text().replace('final 1"', 'final 2","added":1')
    path = save(tmp_path / "final.jsonl", text)
    result = CliRunner().invoke(main, ["final", "verify", str(path)])
    assert result.exit_code == 1
    assert "newer" in result.stderr
    assert "changed" not in result.stderr
    blocks = fences(page("docs/reference/final-standings.md"))
    (script,) = (block.body for block in blocks if block.info == "python")
    run = subprocess.run([sys.executable, "-c", script, path], capture_output=True, check=False)
    assert (run.returncode, b"newer" in run.stderr) == (1, True)
