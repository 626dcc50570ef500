"""Files as spreadsheets save them give the same values, or an error with line and column."""

from contextlib import closing
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.commands.transfer.spool import Row, Spool
from cluster.tables.records import Field, InputError
from cluster.tables.table import Conventions, Table
from cluster.tables.text import escape, unescape

FIELDS = {"member": Field(("player_id",)), "score": Field(("score",))}
MIDNIGHT_MS = 1_795_996_800_000  # 2026-11-30
HOUR_MS = 3_600_000
BERLIN = ZoneInfo("Europe/Berlin")


def read(tmp_path, content):
    (tmp_path / "in").write_bytes(content)
    table = Table(tmp_path / "in", FIELDS, Conventions())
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


@given(st.text("'\"=+-@ \t\r1Ea", min_size=1))
def test_escaped_text_is_no_formula_and_round_trips(text):
    assert escape(text)[0] not in "=+-@ \t\r"
    assert unescape(escape(text), None) == text


def test_content_keys_are_a_stored_format():
    with closing(Spool(content_keys=True)) as spool:
        for line in (2, 3):
            spool.add(Row(line, "ann", 45, 1000))
        assert [row.key for row in spool] == [f"import-1000-46770cd65f649fda-{n}" for n in (1, 2)]
