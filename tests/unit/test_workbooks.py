"""Workbooks are read by their stored values."""

from datetime import date, datetime, time, timedelta
from pathlib import Path
from zipfile import ZipFile

import pytest
from openpyxl import Workbook

from cluster.tables.errors import InputError
from cluster.tables.fields import Field
from cluster.tables.table import Conventions, Table

FIELDS = {"member": Field(("member",)), "score": Field(("score",), is_number=True)}
HEADER = ["Member", "Score", "Note"]
# Calculated and saved by LibreOffice Calc 7.4. Most scores and some names and times are formulas.
CALC = Path(__file__).with_name("libreoffice.xlsx")


def read(tmp_path, *sheets, kind="number", **conventions):
    book = Workbook()  # its default sheet stays empty
    for index, rows in enumerate(sheets):
        sheet = book.create_sheet(f"Week {index}")
        for row in rows:
            sheet.append(row)
    book.save(tmp_path / "in")
    table = Table(tmp_path / "in", FIELDS, Conventions(**conventions))
    return [(table.text(r, "member"), getattr(table, kind)(r, "score")) for r in table.records]


def test_values_are_exact_below_a_title(tmp_path):
    rows = [["Report"], [], HEADER, [7.0, 61.234, "#N/A"], ["1234567890123456789", 2, "=1+1"]]
    assert read(tmp_path, rows) == [("7", 61.234), ("1234567890123456789", 2)]


@pytest.mark.parametrize(
    ("row", "cause"),
    [
        ([1.234567890123456e18, 1], "rounded"),
        (["a", "#REF!"], "#REF!"),
        (["a", "=1"], "formula"),
        (["ann_x000D_", 1], "control character"),
    ],
)
def test_cells_without_an_exact_value_are_rejected(tmp_path, row, cause):
    with pytest.raises(InputError, match=f"in:2: .*{cause}"):
        read(tmp_path, [HEADER, row])


def test_text_that_the_library_would_shorten_is_rejected(tmp_path):
    with ZipFile(CALC) as source, ZipFile(tmp_path / "in", "w") as edited:
        for name in source.namelist():
            edited.writestr(name, source.read(name).replace(b">idle<", b">ax005F_b<"))
    with pytest.raises(InputError, match="x005F_"):
        list(Table(tmp_path / "in", FIELDS, Conventions(sheet="Points")).records)


@pytest.mark.parametrize(
    "moment", [date(2026, 2, 1), datetime.fromisoformat("2026-02-01T13:00:05")]
)
def test_date_cells(tmp_path, moment):
    assert read(tmp_path, [HEADER, ["ann", moment]], kind="moment") == [("ann", moment)]


def test_duration_cells(tmp_path):
    rows = [HEADER, ["ann", time(0, 1, 23, 456_000)], ["bob", timedelta(hours=25, seconds=1.5)]]
    assert read(tmp_path, rows, durations=True) == [("ann", 83.456), ("bob", 90_001.5)]


def test_several_sheets_need_an_option(tmp_path):
    sheets = [HEADER, ["ann", 1]], [HEADER, ["bob", 2]]
    with pytest.raises(InputError, match="--sheet 'Week 0' or --sheet 'Week 1'"):
        read(tmp_path, *sheets)
    assert read(tmp_path, *sheets, sheet="Week 1") == [("bob", 2)]


def test_ids_times_and_formulas_saved_by_calc():
    table = Table(CALC, FIELDS | {"at": Field(("at",))}, Conventions(sheet="Points"))
    *rows, idle = table.records
    assert idle.values == {"member": "idle"}  # its formula gives an empty text
    assert [
        (table.text(row, "member"), table.number(row, "score"), str(table.moment(row, "at")))
        for row in rows
    ] == [
        ("1234567890123456789", 1234, "2026-02-01 13:00:05"),
        ("123456789012345", 2468, "2026-01-02"),
        ("007", 0, "2026-03-04 05:06:00"),
        ("Zoë", 3, "2026-03-04 23:59:59.999000"),
    ]


def test_durations_saved_by_calc():
    table = Table(CALC, FIELDS, Conventions(sheet="Laps", durations=True))
    seconds = [table.number(row, "score") for row in table.records]
    assert seconds == [61.234, 62.1, 90_001.5, 123.334, 59.5, 3_600]


@pytest.mark.parametrize(("sheet", "column"), [("Rounded", "Member"), ("Large", "Score")])
def test_long_numbers_that_calc_rounded_are_rejected(sheet, column):
    table = Table(CALC, FIELDS, Conventions(sheet=sheet))
    with pytest.raises(InputError, match=f":2: {column}: .*rounded"):
        [(table.text(row, "member"), table.number(row, "score")) for row in table.records]
