"""Files as spreadsheets save them give the same values, or an error with line and column."""

import csv
import gzip
import io
import json
import tracemalloc
from contextlib import closing
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.boards.definition import Definition
from agent.errors import Refused
from cluster.commands.transfer.reshaping.column_sums import ColumnSums
from cluster.commands.transfer.spool import Row, Spool
from cluster.commands.transfer.validation import Validator
from cluster.tables.errors import InputError
from cluster.tables.fields import Field
from cluster.tables.lines import ROW_CHARS_MAX
from cluster.tables.table import Conventions, Table
from cluster.tables.text import csv_line, escape, json_cell, unescape

FIELDS = {"member": Field(("player_id",)), "score": Field(("score",), is_number=True)}
MIDNIGHT_MS = 1_795_996_800_000  # 2026-11-30
HOUR_MS = 3_600_000
BERLIN = ZoneInfo("Europe/Berlin")


def read(tmp_path, content, **conventions):
    (tmp_path / "in").write_bytes(content)
    table = Table(tmp_path / "in", FIELDS, Conventions(**conventions))
    return [(table.text(row, "member"), table.number(row, "score")) for row in table.records]


def first_of(tmp_path, kind, cells, **conventions):
    (tmp_path / "in").write_text("player_id;score\n" + "".join(f"m;{cell}\n" for cell in cells))
    table = Table(tmp_path / "in", FIELDS, Conventions(**conventions))
    return getattr(table, kind)(next(iter(table.records)), "score")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        "player_id,score\r007,1234.5\r9223372036854775807,-2",
        "sep=;\r\nTop, 26;\r\n Player ID ;SCORE\r\n;\r\n007;1.234,5\r\n9223372036854775807;-2\r\n",
        'note\tscore\tplayer-id\t\n"a\nb"\t1,234.50\t="007"\t\n\t\u22122\t9223372036854775807\n',
        '{"Player ID":"007","score":1234.5}\n\n{"score":"-2","player_id":9223372036854775807}',
        '[\n {"player_id": "007",\n "score": 1234.5},{"score":-2,"player_id":9223372036854775807}]',
    ],
)
def test_layouts(tmp_path, text, encoding):
    assert read(tmp_path, text.encode(encoding)) == [("007", 1234.5), ("9223372036854775807", -2)]


@pytest.mark.parametrize(
    "row", [b"b,1,5", b"b", b'"b,1\nc,2', b"\xe9,1", b"b ,1", b"1.23457E+18,1", b"#NAME?,1", b",1"]
)
def test_bad_row_names_its_line(tmp_path, row):
    with pytest.raises(InputError, match="in:5: "):
        read(tmp_path, b'Title\nplayer_id,score\n"a\na",1\n' + row)


@pytest.mark.parametrize("delimiter", ",;\t|")
def test_stray_quotes_do_not_swallow_rows(tmp_path, delimiter):
    text = 'player_id,name,score\nu1,"Ace,900\nu2,Bo,700\nu3,Cy",10\n'
    content = text.replace(",", delimiter).encode()
    with pytest.raises(InputError, match=r"in:2: .*--quotes literal"):
        read(tmp_path, content)
    assert read(tmp_path, content, quotes="literal") == [("u1", 900), ("u2", 700), ("u3", 10)]
    assert read(tmp_path, content, quotes="csv") == [("u1", 10)]


@pytest.mark.parametrize("member", ['"Ace"', '"Ace', '"The" Ace'])
def test_quotes_in_tab_separated_values_are_not_dropped(tmp_path, member):
    content = f"player_id\tscore\n{member}\t1\n".encode()
    with pytest.raises(InputError, match=r"in:2: .*--quotes literal"):
        read(tmp_path, content)
    assert read(tmp_path, content, quotes="literal") == [(member, 1)]


@pytest.mark.parametrize(
    ("text", "member"),
    [
        ('"player_id"\t"score"\n"Ace"\t1', "Ace"),
        ('player_id\tscore\n"Lee, ""Ace"""\t1', 'Lee, "Ace"'),
        ("player_id,score\nAce,1,,", "Ace"),
        ("player_id,score,note\nAce,1,,", "Ace"),
        ("player_id,score,note,,\nAce,1,,,", "Ace"),
    ],
)
def test_unambiguous_quotes_and_padding_need_no_option(tmp_path, text, member):
    assert read(tmp_path, text.encode()) == [(member, 1)]


@pytest.mark.parametrize("header", ["score,player_id,country", "score,player_id,,"])
def test_unquoted_delimiter_is_rejected_before_an_empty_cell(tmp_path, header):
    with pytest.raises(InputError, match="in:2: expected"):
        read(tmp_path, f"{header}\n1,Lee, Ann,\n".encode())


def test_unquoted_delimiter_is_rejected_before_several_empty_cells(tmp_path):
    with pytest.raises(InputError, match="in:2: expected"):
        read(tmp_path, b"score,player_id,country,city\n1,Lee, Ann,,\n")


@pytest.mark.parametrize(
    "text",
    [
        "score,player_id,country\n1,Lee, Ann,\n2,Doe, Jo,\n",
        "score,player_id,country\n1,Lee,Ann,\n",
        "score,player_id,country\n1,Lee,Ann,\n2,Doe,Jo,\n3,Cy,DE\n",
        "player_id,score,note\nExported on 30 November, 2026\n",
    ],
)
def test_uneven_row_that_may_split_a_text_needs_an_option(tmp_path, text):
    with pytest.raises(InputError, match=r"in:2: .*--uneven-rows"):
        read(tmp_path, text.encode())
    assert read(tmp_path, text.encode(), uneven_rows=True)


@pytest.mark.parametrize("row", ["ann", "ann,1,x,y"])
def test_uneven_rows_option_drops_no_value(tmp_path, row):
    with pytest.raises(InputError, match="in:2: expected"):
        read(tmp_path, f"player_id,score,note\n{row}\n".encode(), uneven_rows=True)


@pytest.mark.parametrize(("end", "incomplete"), [("\n", False), ("", True)])
def test_short_row_lacks_its_optional_fields(tmp_path, end, incomplete):
    (tmp_path / "in").write_text(f"player_id,score,data\nann,5,\nbob,3{end}")
    fields = FIELDS | {"data": Field(("data",), required=False, nulls=("NULL",))}
    table = Table(tmp_path / "in", fields, Conventions(incomplete=incomplete))
    assert ["data" in row.fields for row in table.records] == [True, False]


@pytest.mark.parametrize("note", ["Hi!\ncats,dogs,chess", "Hi!\r\nBorn in May, 1990, in Rome"])
def test_quoted_lines_that_cannot_be_rows_need_no_option(tmp_path, note):
    assert read(tmp_path, f'player_id,score,note\nann,5,"{note}"\n'.encode()) == [("ann", 5)]


@pytest.mark.parametrize(
    "text",
    [
        'player_id,score,note\n"Ace,900\nBo,700\nCy",10\n',
        'player_id, score\n"Ace, 900\nCy", 10\n',
        'player_id, score, note\nu1, 900, "Ace\nu3, 10, Cy"\n',
        'player_id,name,score\nu1,"Ace,900\nu3,Lee, Cy",10\n',
    ],
)
def test_stray_quotes_in_short_or_spaced_rows_are_detected(tmp_path, text):
    with pytest.raises(InputError, match=r"in:2: .*--quotes literal"):
        read(tmp_path, text.encode())


@pytest.mark.parametrize("member", ["'-'", "'@_@'", "'t", "'"])
def test_apostrophes_that_belong_to_a_name_are_kept(tmp_path, member):
    assert read(tmp_path, f"player_id,score\n{member},1".encode()) == [(member, 1)]


@pytest.mark.parametrize("cell", ["'-_-", "'=1+1", "''-'"])
def test_doubtful_apostrophe_needs_an_option(tmp_path, cell):
    content = f"player_id,score\n{cell},1".encode()
    with pytest.raises(InputError, match=r"in:2: .*--apostrophes"):
        read(tmp_path, content)
    assert read(tmp_path, content, apostrophes="keep") == [(cell, 1)]
    assert read(tmp_path, content, apostrophes="remove") == [(cell[1:], 1)]


@pytest.mark.parametrize(
    "text",
    [
        "\ufeffrank,member,score,reached_at\r\n1,'-',1,\r\n2,''-',1,\r\n3,\"a,,,\n,,,b\",1,\r\n",
        "rank;member;score;reached_at\n1;'-';1;\n2;''-';1;\n3;\"a,,,\n,,,b\";1;\n",
        '\ufeffmember,name,data\r\n\'-\',n,\r\n\'\'-\',n,\r\n"a,,,\n,,,b","n",""\r\n',
    ],
)
def test_released_exports_keep_their_names(tmp_path, text):
    (tmp_path / "in").write_bytes(text.encode())
    is_saved_again = ";" in text
    conventions = Conventions(apostrophes="remove" if is_saved_again else None)
    table = Table(tmp_path / "in", {"member": Field(("member",))}, conventions)
    assert [table.text(row, "member") for row in table.records] == ["-'", "'-'", "a,,,\n,,,b"]


@pytest.mark.parametrize(
    "text",
    [
        "2026-11-30T14:00:00+01:00",
        "2026-11-30 13:00:00 UTC",
        "2026/11/30 13:00",
        "30.11.2026 13:00",
        "11/30/26 1:00 PM",
        "30-Nov-26 13:00",
        "November 30th, 2026, 1:00:00 pm",
        "Mon, 30 Nov 2026 08:00:00 -0500",
        "1796043600",
        "1796043600000",
        "20261130130000",
    ],
)
def test_date_spellings(tmp_path, text):
    assert first_of(tmp_path, "time_ms", [text]) == MIDNIGHT_MS + 13 * HOUR_MS


@pytest.mark.parametrize(
    ("kind", "cells", "conventions", "expected"),
    [
        ("number", ["1,234", "0,500"], {}, 1.234),
        ("number", ["1,234", "1,000,000"], {}, 1234),
        ("number", ["1.234"], {"decimal_mark": ","}, 1234),
        ("time_ms", ["1/12/2026", "13/1/2026"], {}, MIDNIGHT_MS + 24 * HOUR_MS),
        ("time_ms", ["12/1/2026"], {"date_order": "mdy"}, MIDNIGHT_MS + 24 * HOUR_MS),
        ("number", ["1'234.567"], {}, 1234.567),
        ("number", ["12,34,567"], {}, 1234567),
        ("number", ["1e+06"], {}, 1_000_000),
        *(("number", [cell], {}, 75.25) for cell in ("7.525E+01", "7,525E+01", "7.525e1")),
        ("number", ["1.234E+03"], {}, 1234),
        ("number", ["1.250E-01"], {}, 0.125),
        ("number", ["59.900", "1'23.456"], {"durations": True}, 59.9),
        ("number", ["59,900", "1:23,456"], {"durations": True}, 59.9),
        *(
            ("number", [cell], {"durations": True}, 83.456)
            for cell in ("1:23.456", "1'23.456", "1\u201923\u201d456", "1m 23.456s", "00:01:23,456")
        ),
        ("number", ["1:02:03"], {"durations": True}, 3723),
        ("number", ["-75:00.5"], {"durations": True}, -4500.5),
        ("time_ms", ["26/11/30"], {"date_order": "ymd"}, MIDNIGHT_MS),
        ("time_ms", ["30-11-26"], {"date_order": "dmy"}, MIDNIGHT_MS),
        ("time_ms", ["30/11/26", "13/1/2026"], {}, MIDNIGHT_MS),
        ("time_ms", ["26/11/30", "26/11/1"], {}, MIDNIGHT_MS),
        ("time_ms", ["2026-11-30"], {"zone": BERLIN}, MIDNIGHT_MS - HOUR_MS),
    ],
)
def test_column_or_option_resolves_ambiguity(tmp_path, kind, cells, conventions, expected):
    assert first_of(tmp_path, kind, cells, **conventions) == expected


@pytest.mark.parametrize(
    ("kind", "cells", "conventions"),
    [
        *(("number", [cell], {}) for cell in ("1,234", "1.234", "1,2,3", "nan", "1.23457E+11")),
        ("number", ["1,234", "1,5", "1.5"], {}),
        *(("number", [cell], {}) for cell in ("1:23", "1.23.456", "1 23.456", "1.23457e+11")),
        *(("number", [cell], {}) for cell in ("1.23457E+011", "1e999", "1 234.567.890")),
        ("number", ["1'23.456", "59.900"], {}),
        ("number", ["59.900", "1'23.456"], {}),
        *(("number", [cell], {"durations": True}) for cell in ("1:60", "1:60:00", "1,000")),
        *(("time_ms", [cell, "25/11/13"], {}) for cell in ("25/11/03", "25.11.03 14:00")),
        ("number", ["1.5"], {"decimal_mark": ","}),
        *(("time_ms", [cell], {}) for cell in ("1/2/2026", "46356", "26-11-30", "31.2.2026")),
        ("time_ms", ["2026-11-30"], {"zone": None}),
        ("time_ms", ["2026-10-25 02:30"], {"zone": BERLIN}),
    ],
)
def test_ambiguous_or_invalid_value_is_rejected(tmp_path, kind, cells, conventions):
    with pytest.raises(InputError, match="in:2: score: "):
        first_of(tmp_path, kind, cells, **conventions)


def test_required_json_field_must_occur(tmp_path):
    (tmp_path / "in").write_text('{"player_id": 1}')
    with pytest.raises(InputError, match="score"):
        list(Table(tmp_path / "in", FIELDS, Conventions()).records)


@pytest.mark.parametrize(
    "member", ["1.23456789012346E+018", "1.23456789012346e+18", "1,23457e+18", "1e+18", "1.234E18"]
)
def test_rounded_id_is_rejected_unless_escaped(member):
    with pytest.raises(ValueError, match="rounded"):
        unescape(member, None)
    assert unescape(escape(member), None) == member


@given(st.text("'\"=+-@ \t\r\n1Ea;|,", min_size=1))
def test_no_separator_exposes_a_formula(text):
    line = csv_line(["1", escape(text), json_cell(["", text])])
    (_, member, data), *_ = csv.reader(io.StringIO(line, newline=""))
    assert (unescape(member, None), json.loads(data)) == (text, ["", text])
    for delimiter in ",;\t|":
        for row in csv.reader(io.StringIO(line, newline=""), delimiter=delimiter):
            assert not any(cell.strip().startswith(tuple("=+-@")) for cell in row)


@pytest.mark.parametrize(
    ("cell", "member"), [("x;=1+1;y", "x;=1+1;y"), ("'=a;=b", "=a;=b"), ("'x;=1", "'x;=1")]
)
def test_cells_exported_by_0_2_0_keep_their_meaning(cell, member):
    assert unescape(cell, None) == member


def test_json_array_may_be_one_long_line(tmp_path):
    rows = [{"player_id": str(n), "score": n, "note": "x" * 9_999} for n in range(400)]
    for document in rows, {"page": {"rows": rows}, "total": 400}:
        assert read(tmp_path, json.dumps(document).encode()) == [(str(n), n) for n in range(400)]


def test_json_row_that_contains_rows_needs_an_option(tmp_path):
    row = {"player_id": "ann", "score": 5, "rivals": [{"player_id": "bob", "score": 3}]}
    content = json.dumps(row).encode()
    with pytest.raises(InputError, match=r"in:1: .*--json-key rivals.*--json-key \.$"):
        read(tmp_path, content)
    assert read(tmp_path, content, json_key=".") == [("ann", 5)]
    assert read(tmp_path, content, json_key="rivals") == [("bob", 3)]
    with pytest.raises(InputError, match=r"no rows under 'rival'.*--json-key"):
        read(tmp_path, content, json_key="rival")


@pytest.mark.parametrize(
    "text",
    [
        *('{"rows": [ROW,\n' + end for end in (" ", "]}", "ROW]", "ROW],}", "1]}", 'ROW], "n"}')),
        *("ROW\n" + end for end in ('{"player_id": "b" ROW', "x", "[ROW]")),
    ],
)
def test_invalid_json_objects_name_their_line(tmp_path, text):
    with pytest.raises(InputError, match="in:2: "):
        read(tmp_path, text.replace("ROW", '{"player_id": "a", "score": 1}').encode())


@pytest.mark.parametrize("end", ["", ",", ",]", "]]", " {}]", ",1]", ',{"score":1,"score":2}]'])
def test_invalid_json_array_names_its_line(tmp_path, end):
    with pytest.raises(InputError, match="in:2: "):
        read(tmp_path, b'[\n{"player_id": "a", "score": 1}' + end.encode())


@pytest.mark.parametrize(
    ("start", "repeated"),
    [(b"player_id,score\n", b'"a\n",'), (b"", b'"a\n",'), (b"", b"ab,"), (b'[{"a":[', b"[],\n")],
)
@pytest.mark.slow
def test_endless_row_is_rejected_in_bounded_memory(tmp_path, start, repeated):
    content = gzip.compress(start) + gzip.compress(repeated * ROW_CHARS_MAX) * 20
    tracemalloc.start()
    try:
        with pytest.raises(InputError):
            read(tmp_path, content)
        assert tracemalloc.get_traced_memory()[1] < 100 * 2**20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("score", "decimals", "exact", "rounded"),
    [
        (1000.0000000001588, 0, 1000, 1000),
        (1000.0000000001588, 1, 10000, 10000),
        (-100000.00000133288, 2, -10000000, -10000000),
        (5.551115123125783e-17, 0, 0, 0),
        (1000.0001, 0, None, 1000),
        (10**9 + 0.001, 0, None, 10**9),
        (1.005, 2, None, 101),
        (-2.5, 0, None, -3),
        (float("inf"), 0, None, None),
    ],
)
def test_drift_is_removed_and_more_needs_rounding(score, decimals, exact, rounded):
    definition = Definition(rule="sum", ties="member", decimals=decimals)
    for rounding, expected in ((False, exact), (True, rounded)):
        validator = Validator(definition, results=False, rounding=rounding)
        if expected is None:
            with pytest.raises(Refused):
                validator.stored_score("ann", score)
        else:
            assert validator.stored_score("ann", score) == expected
            assert validator.rounded == (exact is None)


@pytest.mark.parametrize(
    ("scores", "member", "last", "is_total"),
    [
        *(([5, 7], label, 12, True) for label in ("Total:", "Gesamt", "SUM (2)", "Итого", "")),
        ([500, 700], "Grand Total", 1201, True),
        ([5, 7], "Total", 9, False),
        ([5, 7], "cy", 12, False),
        ([1, 2, 3, 4, 5], "Everyone", 15, True),
        ([1, 2, 3, 4, 5], "cy", 16, False),
    ],
)
def test_total_row(scores, member, last, is_total):
    sums = ColumnSums(1)
    for score in scores:
        sums.add([score])
    assert sums.match(member, [last]) == is_total


def test_content_keys_are_a_stored_format():
    with closing(Spool(content_keys=True)) as spool:
        for line in (2, 3):
            spool.add(Row(line, "ann", 45, 1000, read_ms=1000))
        assert [row.key for row in spool] == [f"import-1000-46770cd65f649fda-{n}" for n in (1, 2)]


def read_members(tmp_path, text, score="score", **conventions):
    (tmp_path / "in").write_text(text)
    fields = {"member": Field(("member",)), "score": Field((score,), is_number=True)}
    fields["data"] = Field(("data",), required=False)
    table = Table(tmp_path / "in", fields, Conventions(**conventions))
    return [(table.text(row, "member"), table.number(row, "score")) for row in table.records]


@pytest.mark.parametrize(
    "row",
    [
        {"items": [{"id": 1}], "rival": {"member": "bob", "score": 3}},
        {"modes": {"solo": {"score": 1}, "duo": {"score": 2}}},
        {"data": {"beat": [{"member": "bob", "score": 3}]}},
    ],
)
def test_json_row_with_other_nested_values_is_a_row(tmp_path, row):
    text = json.dumps({"member": "ann", "score": 5} | row)
    assert read_members(tmp_path, text) == [("ann", 5)]


@pytest.mark.parametrize(
    "text",
    [
        '{"id": 7, "xp": 85}',
        '{"user": "ann", "xp": 85}',
        '{"user": 7, "xp": 85}\n{"user": 8, "xp": 3}',
        '{"user": "ann", "modes": {"solo": {"score": 1}}}\n{"user": "bob", "modes": {}}',
        '{"member": "ann", "modes": {"solo": {"score": 1}}}',
        '{"version": 2, "ann": {"score": 1}}',
    ],
)
def test_field_names_are_not_read_as_members(tmp_path, text):
    with pytest.raises(InputError, match="no row has a field"):
        read_members(tmp_path, text)


def test_keyed_object_does_not_mix_objects_and_values(tmp_path):
    with pytest.raises(InputError, match=r"in:2: .*'version'"):
        read_members(tmp_path, '{"ann": {"score": 1},\n"version": 2}', json_key=".")


@pytest.mark.parametrize("form", ["values", "objects", "nested", "pages"])
def test_json_forms_larger_than_the_buffer(tmp_path, form):
    rows = [(f"{n:0999}", n) for n in range(4_000)]
    objects = {member: {"score": n, "items": [{"id": n}]} for member, n in rows}
    documents = {
        "values": [dict(rows)],
        "objects": [objects],
        "nested": [{"log": [*objects], "users": objects, "version": 2}],
        "pages": [{"rows": [{"member": m, "score": n} for m, n in rows[i::2]]} for i in (0, 1)],
    }
    assert sorted(read_members(tmp_path, "".join(map(json.dumps, documents[form])))) == rows


@pytest.mark.parametrize("cell", ["{}", '"{}"'])
def test_cell_may_fill_the_longest_row(tmp_path, cell):
    row = f"ann,5,{cell}"
    longest = "member,score,note\r\n" + row.format("x" * (ROW_CHARS_MAX - len(row) + 2))
    assert read_members(tmp_path, f"{longest}\r\nbob,3,") == [("ann", 5), ("bob", 3)]
    with pytest.raises(InputError, match=r"in:2: .*1,048,576"):
        read_members(tmp_path, longest.replace("ann", "anna") + "\r\n")


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("member,score,note\nann,1,200\nbob,950\n", 2),
        ("member,score,note\nbob,950\nann,4,5\n", 3),
        ("member,score,note,more\nbob,950,hi\nann,1,200,hi\n", 3),
        ("score,member,note\n1,Lee, Ann\n2,bob\n", 2),
        ("member,score,level\nann,1,200\nbob,950,3\n", None),
        ('member,score,note\nann,1,"200"\nbob,950\n', None),
        ("member;score;note\nann;1;200\nbob;950\n", None),
        ("member,score,note\nann,1,hi\nbob,950\n", None),
    ],
)
def test_longer_row_that_may_split_a_value_is_rejected(tmp_path, text, line):
    rows = read_members(tmp_path, text, uneven_rows=True)
    if line is None:
        assert read_members(tmp_path, text) == rows
        return
    with pytest.raises(InputError, match=f"in:{line}: .*--uneven-rows"):
        read_members(tmp_path, text)


@pytest.mark.parametrize(
    "text", ["AAA;4,5\nBBB;3,0", "\nAAA\t4.5\nBBB\t3\n", "AAA, 4.5\nBBB, 3", 'AAA,"4,5"\nBBB,3']
)
def test_header_option_detects_the_delimiter(tmp_path, text):
    assert read_members(tmp_path, text, header="member,score") == [("AAA", 4.5), ("BBB", 3)]


@pytest.mark.parametrize(
    ("text", "header"), [("AAA,9", "member,xp"), ("AAA,9", ""), ('{"AAA": 9}', "member,score")]
)
def test_unusable_header_option_is_rejected(tmp_path, text, header):
    with pytest.raises(InputError, match="--header"):
        read_members(tmp_path, text, header=header)


def test_number_as_the_header_of_scores_needs_an_option(tmp_path):
    text = "member,9\nBBB,3\n"
    with pytest.raises(InputError, match="--header"):
        read_members(tmp_path, text, score="9")
    assert read_members(tmp_path, text, score="9", header="member,9") == [("BBB", 3)]


def test_rows_within_one_member_are_not_chosen_silently(tmp_path):
    text = json.dumps({"ann": {"xp": 1, "pets": {"cat": {"score": 3}}}, "bob": {"xp": 2}})
    with pytest.raises(InputError, match=r"--json-key \. or --json-key ann\.pets"):
        read_members(tmp_path, text)


def test_large_set_of_rows_does_not_hide_the_next(tmp_path):
    user = {"score": 1} | {f"a{i}": {f"b{j}": j for j in range(30)} for i in range(30)}
    text = json.dumps({"g1": {f"u{n}": user for n in range(400)}, "g2": {"ann": {"score": 5}}})
    with pytest.raises(InputError, match="--json-key g1 or --json-key g2"):
        read_members(tmp_path, text)
    assert read_members(tmp_path, text, json_key="g2") == [("ann", 5)]


@pytest.mark.parametrize(
    "document", [{"\x1b[2J": {"ann": 1}}, [{"\x1b[2J": [{"member": "ann", "score": 1}]}]]
)
def test_suggested_key_has_no_control_characters(tmp_path, document):
    with pytest.raises(InputError, match="--json-key") as raised:
        read_members(tmp_path, json.dumps(document))
    assert str(raised.value).isprintable()


@pytest.mark.parametrize("member", ["member", "score", "id"])
def test_key_may_be_spelled_like_a_field(tmp_path, member):
    text = json.dumps({member: {"score": 1}, "ann": {"score": 2}})
    assert read_members(tmp_path, text) == [(member, 1), ("ann", 2)]


@pytest.mark.parametrize("key", [None, ".", "words"])
def test_word_counts_that_read_as_one_row_name_the_option(tmp_path, key):
    words = {"home": 110, "member": 40, "score": 7, "about": 3}
    text = json.dumps({key: words} if key == "words" else words)
    with pytest.raises(InputError, match="--keys members"):
        read_members(tmp_path, text, json_key=key)
    assert read_members(tmp_path, text, json_key=key, keys="members") == [*words.items()]
    assert read_members(tmp_path, text, json_key=key, keys="fields") == [("40", 7)]
    with pytest.raises(InputError, match="--keys members"):
        read_members(tmp_path, text.replace("score", "help"), json_key=key)


@pytest.mark.parametrize(
    "document",
    [{"error": 429, "retry_after": 30}, {"statusCode": 503}, {"ann": 5, "total_pages": 2}],
)
def test_keys_of_an_api_response_need_an_option(tmp_path, document):
    with pytest.raises(InputError, match="--keys members"):
        read_members(tmp_path, json.dumps(document))
    assert read_members(tmp_path, json.dumps(document), keys="members") == [*document.items()]


def test_header_option_selects_the_arrays(tmp_path):
    text = '{"columns": [{"name": "path"}], "rows": [["/a", 68]]}'
    with pytest.raises(InputError, match="--json-key columns or --json-key rows"):
        read_members(tmp_path, text)
    assert read_members(tmp_path, text, header="member,score") == [("/a", 68)]


def test_array_and_summary_need_an_option(tmp_path):
    summary = {"best": {"score": 5}, "mean": {"score": 5}}
    text = json.dumps({"summary": summary, "rows": [{"member": "ann", "score": 5}]})
    with pytest.raises(InputError, match="--json-key rows or --json-key summary"):
        read_members(tmp_path, text)
    assert read_members(tmp_path, text, json_key="rows") == [("ann", 5)]


@pytest.mark.parametrize(
    ("text", "header"),
    [
        ('{"rows": [["/a", "68"], ["/b", "7"]]}', "member,score"),
        ('{"data": {"rows": [[68, "/a"]]}}\n{"data": {"rows": [[7, "/b"]]}}', "score,member"),
        ("     68 /a\n      7 /b\n", "score,member"),
    ],
)
def test_rows_without_names_need_a_header(tmp_path, text, header):
    with pytest.raises(InputError, match=r"--header$"):
        read_members(tmp_path, text)
    assert read_members(tmp_path, text, header=header) == [("/a", 68), ("/b", 7)]


@pytest.mark.parametrize(
    "text",
    ["ann;5\n\nbob;3\ncy;2\ndi;1\n", '[["ann", "5"], ["bob", "3"], ["cy", "2"], ["di", "1"]]'],
)
def test_error_for_a_file_without_a_header_shows_its_first_values(tmp_path, text):
    with pytest.raises(InputError) as raised:
        read_members(tmp_path, text)
    assert "column 1 starts with 'ann', 'bob', 'cy';" in str(raised.value)
    assert "column 2 starts with '5', '3', '2';" in str(raised.value)


@pytest.mark.parametrize(
    "text",
    [
        "member score\nPlayer 1 50\n",
        "member score level\nann          3\n",
        '[["member", "score"],\n["ann", 1, 50]]',
        '[\n["member", "score", "score"], ["ann", 1, 50]]',
        "Top member score\nplayer,points\nann,5\n",
    ],
)
def test_cells_that_may_be_in_the_wrong_column_are_rejected(tmp_path, text):
    with pytest.raises(InputError, match="in:2: "):
        read_members(tmp_path, text)


def test_too_many_columns_name_the_limit(tmp_path):
    header = ",".join(["member", "score", *(f"c{n}" for n in range(17_000))])
    with pytest.raises(InputError, match="limit of 16,384"):
        read_members(tmp_path, f"{header}\nann,1{',2' * 17_000}\n")


ANN = '{"member": "ann", "score": 5}'


@pytest.mark.parametrize(
    ("text", "option", "answer", "rows"),
    [
        ("member\tscore\nCORP\\\\eve\t5\n", "backslashes", "escapes", [("CORP\\eve", 5)]),
        ("member\tscore\nCORP\\\\eve\t5\n", "backslashes", "literal", [("CORP\\\\eve", 5)]),
        ("member,score,note\nann,5", "incomplete", True, [("ann", 5)]),
        (f'{{"rows": [{ANN}], "next": "b"}}', "incomplete", True, [("ann", 5)]),
        ('{"member": 4, "score": 7}', "keys", "fields", [("4", 7)]),
        ('{"member": 4, "score": 7}', "keys", "members", [("member", 4), ("score", 7)]),
        ('{"error": 429}', "keys", "members", [("error", 429)]),
        (f'[{{"member": "club", "score": 9, "all": [{ANN}]}}]', "json_key", ".", [("club", 9)]),
        ("rank,member,score,reached_at\n1,'@_@',5,\n", "apostrophes", "remove", [("@_@'", 5)]),
    ],
)
def test_doubt_is_an_error_until_an_option_decides(tmp_path, text, option, answer, rows):
    with pytest.raises(InputError, match=f"--{option.replace('_', '-')}"):
        read_members(tmp_path, text)
    assert read_members(tmp_path, text, **{option: answer}) == rows


@pytest.mark.parametrize(
    "value",
    [r'"a\ud83d"', r'"\uD83D\u0041"', r'"\\\ud83d\n"', r'"\udc00"', "9" * 5_000, "1e" + "9" * 20],
    ids=lambda value: value[:16],
)
def test_json_value_that_the_parser_would_alter_is_rejected(tmp_path, value):
    for padding in (0, *range(2**14 - 24, 2**14 - 10)):  # also across two chunks
        with pytest.raises(InputError, match="in:2: invalid JSON"):
            read_members(tmp_path, f'{ANN}\n{" " * padding}{{"member": {value}, "score": 1}}')


@pytest.mark.parametrize("member", ["\N{TROPHY}", r"\ud83c", str(2**64 - 1)])
def test_json_members_are_exact(tmp_path, member):
    row = json.dumps({"member": int(member) if member.isdecimal() else member, "score": 0.1})
    for padding in range(2**14 - 32, 2**14 - 10):
        assert read_members(tmp_path, " " * padding + row, keys="fields") == [(member, 0.1)]


@pytest.mark.parametrize("start", ["[", '{"total": 1, "rows": ['])
@pytest.mark.slow
def test_json_memory_does_not_grow_with_the_rows(tmp_path, start):
    row = json.dumps({"player_id": "ann", "score": 5, "note": "x" * 2_000})
    (tmp_path / "in").write_text(start + ",".join([row] * 10_000) + "]" + "}" * (start != "["))
    tracemalloc.start()
    try:
        assert sum(1 for _ in Table(tmp_path / "in", FIELDS, Conventions()).records) == 10_000
        assert tracemalloc.get_traced_memory()[1] < 8 * 2**20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("text", "answers"),
    [
        ("member\tscore\na\\\\b\t5\n", ("--backslashes escapes", "--backslashes literal")),
        ("member,score,note\nann,5", ("--incomplete",)),
        (f'{{"rows": [{ANN}], "next": "b"}}', ("--incomplete",)),
        ('{"member": 4, "score": 7}', ("--keys members", "--keys fields")),
        (f'{{"a b": [{ANN}], "c": [{ANN}]}}', ("--json-key 'a b'", "--json-key c")),
        (
            "rank,member,score,reached_at\n1,'@_@',5,\n",
            ("--apostrophes remove", "--apostrophes keep"),
        ),
        ("member,score,note\nann,1,200\nbob,950\n", ("--uneven-rows",)),
        ("member,score,note\nann,1,x,\nbob,950,y\n", ("--uneven-rows",)),
        ("member,score,note\nExported on 30 November, 2026\n", ("--uneven-rows",)),
        ('member,score\n"The" Ace,1\n', ("--quotes literal",)),
    ],
)
def test_error_has_an_answer_for_each_reading(tmp_path, text, answers):
    with pytest.raises(InputError) as raised:
        read_members(tmp_path, text)
    assert raised.value.answers == answers


@pytest.mark.parametrize(
    ("text", "key"), [("ROWS", "a"), ('{"items": ROWS, "n": 1}\n' * 2, "items.a")]
)
def test_json_key_may_lead_through_arrays(tmp_path, text, key):
    expected = [("4", 7)] * text.count("ROWS")
    rows = text.replace("ROWS", '[{"a": {"member": 4, "score": 7}}]')
    assert read_members(tmp_path, rows, json_key=key) == expected
    keyed = text.replace("ROWS", '[{"a": {"4": 7}}]')
    with pytest.raises(InputError, match="--keys members"):
        read_members(tmp_path, keyed, json_key=key)
    assert read_members(tmp_path, keyed, json_key=key, keys="members") == expected
