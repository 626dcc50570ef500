"""Finds the rows of a JSON file.

A file has one or more documents, such as the pages of an API. Its rows are the documents
themselves, the elements of an array, or the values of a keyed object, whose keys are members.
Where a file has a second plausible reading, an error names the options that decide.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple

from cluster.tables.errors import LayoutError
from cluster.tables.fields import NAMES_SHOWN_MAX, Field, normalized, not_among
from cluster.tables.headers import NUMBER, ArrayHeader
from cluster.tables.json_reader import JsonReader
from cluster.tables.pages import ORIGIN_FIELDS, Origin, Page, Pages, add_pages

ROOT = "."
_MEMBER = Field(("member",))  # the column that has the keys of a keyed object
_ID = Field(("id",))
_KEY_CHARS_MAX = 1_000
_RESPONSE_FIELD = re.compile(
    r"(err(or)?|status|http)[_-]?(code|message|msg|description|status)?|errors|errno|code|message"
    r"|msg|detail|retry[_-]?after.*|(rate[_-]?)?limit|offset|count|(per[_-]?)?page"
    r"|total[_-]?(count|pages|results)",
    re.IGNORECASE,
)
_NO_NUMBER = re.compile(r"#?n/?a|nan|none|nil|undefined|unknown|-?inf(inity)?|[-?]+", re.IGNORECASE)
_ROW_NUMBERS_MAX = 20  # an object with more numbers than this is unlikely to be one row
_NOT_ARRAYS = "--header applies only to CSV and to rows that are JSON arrays"
_Rows = Iterator[tuple[int, dict[str, Any]]]


class _Table(NamedTuple):
    """An array of objects or arrays, or an object of objects.

    `fitting` counts its sampled rows with the required fields. `is_alike` is whether its rows look
    like rows whatever their fields are called.
    """

    key: str
    is_keyed: bool = False
    fitting: int = 0
    is_alike: bool = True

    def contains(self, other: _Table) -> bool:
        return other.key != self.key and (self.key == ROOT or other.key.startswith(f"{self.key}."))


class JsonRows:
    """The rows under the dotted key `chosen`, or in the only plausible place.

    Call `locate`, `require_fields` and `read` in this order, each with a new reader of the file.
    `keys` and `header` are as in `Layout`.
    `lists` has the file's pages of each list.
    """

    def __init__(
        self,
        fields: Mapping[str, Field],
        chosen: str | None,
        keys: str | None,
        header: list[str] | None,
    ) -> None:
        self.lists: dict[Origin, Pages] = {}
        self._fields, self._keys, self._header = [*fields.values()], keys, header
        self._arrays = ArrayHeader(self._fields, header)
        self._required = [field for field in fields.values() if field.required]
        self._member = fields.get("member", _MEMBER)
        self._value = next((f.headers[0] for f in self._required if f is not self._member), "")
        self._may_be_bare = self._fields[0].may_be_bare
        self._data = fields.get("data", Field(("data",)))
        headers = (normalized(name) for field in fields.values() for name in field.headers)
        self._dotted = [name for name in headers if "." in name and not name.startswith("groups.")]
        self._chosen = chosen
        self._key = ROOT if chosen is None else chosen
        self._is_keyed = False if chosen is None else None  # None until the first object is seen
        self._tables: list[_Table] = []
        self._opening = ""
        self._is_single = False  # whether the file is one object
        self._other_reading = ""  # to suggest in an error

    def locate(self, reader: JsonReader) -> None:
        """Infer from the first document where the rows are."""
        self._opening = reader.peek()
        if self._opening != "{":
            return
        first = reader.outline()
        self._is_single = not reader.peek()
        self._tables = [*self._tables_in(first, keys_are_members=True)]
        if self._chosen is None and (self._header or not self._fits(first)):
            self._infer(first)
        if self._key == ROOT and (page := Page(first)).origin().regions:
            self.lists[page.origin()] = Pages(saved_at=page.summary().saved_at)

    def _infer(self, first: dict[str, Any]) -> None:
        """Look for rows with the required fields, then for a plain list, then for any rows."""
        may_be_row = self._may_be_row(first)
        may_be_keyed = self._is_single and not may_be_row
        tables = [table for table in self._tables if may_be_keyed or not table.is_keyed]
        grids = [_Table(key) for key, each in _leaves(first) if _is_grid(each)]
        candidates = grids if self._header else _fitting(tables)
        if not candidates and self._may_be_bare:
            candidates = self._bare_lists(first)
        if not candidates and (self._is_single or not may_be_row):
            candidates = _outermost([table for table in tables if table.is_alike]) or grids
        if not candidates:
            self._infer_without_table(first, may_be_keyed=may_be_keyed)
            return
        if len(candidates) > 1:
            raise LayoutError(f"has several sets of rows; {_choose(candidates)}")
        (table,) = candidates
        self._key, self._is_keyed = table.key, table.is_keyed
        if grids and grids != [table]:
            option = _option(grids[0].key)
            self._other_reading = f"if the rows are the arrays, pass {option} or --header"

    def _may_be_row(self, document: dict[str, Any]) -> bool:
        """Whether it has a required field. Among several keyed rows, that is a member's name."""
        if any(table.key == ROOT and table.fitting > 1 for table in self._tables):
            return False
        names = [*self._flattened(document)]
        return any(field.matches(names) for field in self._required)

    def _bare_lists(self, document: dict[str, Any]) -> list[_Table]:
        """The list that is named after the field, such as `members`. Others are only suggested."""
        keys = [key for key, each in _leaves(document) if _is_bare_list(each)]
        if keys:
            self._other_reading = f"if {keys[-1]!r:.60} is the list, pass {_option(keys[-1])}"
        plural = f"{self._value}s"
        return [_Table(plural)] if plural in keys else []

    def _infer_without_table(self, first: dict[str, Any], *, may_be_keyed: bool) -> None:
        """The document itself is either one row, or a value for each member."""
        self._is_keyed = may_be_keyed and _is_keyed(first)
        if may_be_keyed and not self._is_keyed and any(each.is_number for each in self._required):
            self._infer_despite_text(first)
        if sizes := {name: len(each) for name, each in first.items() if isinstance(each, dict)}:
            self._other_reading = _as_members(max(sizes, key=sizes.__getitem__))

    def _infer_despite_text(self, first: dict[str, Any]) -> None:
        """Text among numbers is either an invalid score, or the member of a single row."""
        others = {key: each for key, each in first.items() if not isinstance(each, str)}
        texts = [v for v in first.values() if isinstance(v, str) and not NUMBER.fullmatch(v)]
        if texts and all(isinstance(each, int | float | None) for each in others.values()):
            self._is_keyed = len(others) > _ROW_NUMBERS_MAX or all(map(_NO_NUMBER.fullmatch, texts))
            self._other_reading = f"{_as_members(ROOT)}, but {texts[0]!r:.60} is not a number"

    def require_fields(self, reader: JsonReader) -> None:
        """Raise LayoutError if there are rows, but none has one of the required fields."""
        unseen, first = self._required, None
        for _, row in self.read(reader):
            first, names = first or row, [*row]
            if not (unseen := [field for field in unseen if not field.matches(names)]):
                return
        if first is not None:
            names = [name for name, _ in _leaves(first)]
            cause = f"no row has a field {not_among(unseen, names)}"
            if self._other_reading:
                raise LayoutError(f"{cause}; {self._other_reading}")
            raise LayoutError(cause, names=names)

    def read(self, reader: JsonReader) -> _Rows:
        """Yield each row with its line. Selected nested fields have dotted names."""
        if self._key != ROOT:
            self.lists = {}  # `require_fields` has read some pages already
        while reader.peek():
            for line, row in self._rows_under(reader, "", Page({})):
                yield line, self._flattened(row)

    def _rows_under(self, reader: JsonReader, path: str, page: Page) -> _Rows:
        """Search the next value for the rows. `path` is its key, with a dot after each name.

        `page` collects the rows and fields of the outermost object.
        """
        opening, line, has_rows = reader.peek(), reader.line, True
        target = "" if self._key == ROOT else f"{self._key}."
        if path == target and (opening in ("[", "{") or not path):
            is_array = opening == "[" and (bool(path) or self._opening == "[")
            rows = self._rows_of(reader, is_array=is_array)
            yield from page.counted(rows) if path else rows
        elif opening == "[":
            for _ in reader.elements():
                yield from self._rows_under(reader, path, page)
        elif opening == "{":
            has_rows, page = False, page if path else Page({})
            for name in reader.names():
                if target.startswith(f"{path}{name}."):
                    has_rows = True
                    yield from self._rows_under(reader, f"{path}{name}.", page)
                elif name in ORIGIN_FIELDS:
                    page.fields[name] = reader.outline()
                else:
                    for leaf in _leaves({name: reader.outline()}, path):
                        page.add_field(path, *leaf)
            if not path:
                add_pages(self.lists, page.origin(), page.summary())
        else:
            has_rows = reader.value() is None
        if not has_rows:
            remedy = "remove it if it is not a page of rows"
            if self._chosen is not None and all(t.key != self._key for t in self._tables):
                remedy = _choose(self._tables)
            raise LayoutError(f"the value has no rows under {self._key!r:.60}; {remedy}", line)

    def _rows_of(self, reader: JsonReader, *, is_array: bool) -> _Rows:
        if is_array:
            for _ in reader.elements():
                if reader.peek() == "[":
                    yield from self._array_row(reader)
                elif self._may_be_bare and reader.peek() != "{":
                    yield reader.line, {self._value: reader.value()}
                else:
                    yield self._row(reader)
            return
        if self._header:
            raise LayoutError(_NOT_ARRAYS)
        if self._keys is not None:
            self._is_keyed = self._keys == "members"
        elif self._is_keyed is None and reader.peek() == "{":
            self._is_keyed = not self._member.matches([*self._flattened(reader.preview() or {})])
        if self._is_keyed:
            yield from self._keyed_rows(reader)
            return
        line, row = self._row(reader)
        if self._is_single and self._keys is None:
            self._check_lone_row(row)
        yield line, row

    def _array_row(self, reader: JsonReader) -> _Rows:
        line, cells = reader.line, reader.value()
        try:
            row = self._arrays.row(cells)
        except LayoutError as error:
            raise LayoutError(str(error), line, error.names) from None
        if row is not None:
            yield line, row

    def _row(self, reader: JsonReader) -> tuple[int, dict[str, Any]]:
        reader.peek()
        line, row = reader.line, reader.value()
        if not isinstance(row, dict):
            raise LayoutError("not a JSON object; expected one object per row", line)
        if self._header:
            raise LayoutError(_NOT_ARRAYS, line)
        if self._chosen is None and not {list, dict}.isdisjoint(map(type, row.values())):
            self._check_inner_rows(row, line)
        return line, row

    def _check_lone_row(self, row: dict[str, Any]) -> None:
        """Counts by word have the fields of a row if `member` and `score` are among the words."""
        self._other_reading = self._other_reading or _as_members(self._key)
        has_only_numbers = all(each is None or NUMBER.fullmatch(str(each)) for each in row.values())
        if has_only_numbers and self._fits(row):
            raise LayoutError(
                "an object of numbers has two readings; pass --keys members if its keys are the"
                " members, or --keys fields if it is one row"
            )

    def _check_inner_rows(self, row: dict[str, Any], line: int) -> None:
        """A club with a list of members has the fields of a row too."""
        for table in self._tables_in(row, keys_are_members=False):
            if not table.fitting or table.key == ROOT:
                continue
            is_row, name = self._fits(row), table.key.partition(".")[0]
            if is_row and (name == "data" or self._data.matches([name])):
                continue
            inner = table.key if self._key == ROOT else f"{self._key}.{table.key}"
            cause = f"rows under {table.key!r:.60}; pass {_option(inner)} to import those"
            outer = f"{_option(self._key)} to import the outer objects"
            raise LayoutError(f"the object has {cause}, or {outer}", line)

    def _keyed_rows(self, reader: JsonReader) -> _Rows:
        kinds = set()
        for key in reader.names():
            line, value = reader.line, reader.value()
            if value is not None:
                kinds.add(isinstance(value, dict))
            if len(kinds) > 1 or isinstance(value, list):
                cause = f"{key!r:.60} is not a member's row like the others"
                raise LayoutError(f"{cause}; remove it, or select the rows with --json-key", line)
            if self._keys is None and _RESPONSE_FIELD.fullmatch(key):
                cause = f"{key!r:.60} may be a member, or a field of a saved response"
                remedy = "check the file, and pass --keys members if it is a member"
                raise LayoutError(f"{cause} or error; {remedy}", line)
            yield line, _with_key(key, value if isinstance(value, dict) else {self._value: value})

    def _tables_in(
        self, value: dict[str, Any], path: str = "", *, keys_are_members: bool
    ) -> Iterator[_Table]:
        if value and all(isinstance(child, dict | None) for child in value.values()):
            rows = (_with_key(k, v) if keys_are_members else v for k, v in value.items() if v)
            pair = [*islice(filter(None, value.values()), 2)]
            is_alike = len(pair) == 2 and not pair[0].keys().isdisjoint(pair[1])
            yield _Table(path[:-1] or ROOT, True, sum(map(self._fits, rows)), is_alike)
        for name, child in value.items():
            if isinstance(child, dict):
                inner = f"{path}{name}."[:_KEY_CHARS_MAX]
                yield from self._tables_in(child, inner, keys_are_members=keys_are_members)
            elif isinstance(child, list) and child and isinstance(child[0], dict):
                yield _Table(path + name, fitting=self._fits(child[0]))

    def _fits(self, row: dict[str, Any]) -> bool:
        names = [*self._flattened(row)]
        return all(field.matches(names) for field in self._required)

    def _flattened(self, row: dict[str, Any]) -> dict[str, Any]:
        """Add the selected nested fields, and the API's nested `groups` and score columns."""
        row = dict(self._nested(row, "")) | row if self._dotted else dict(row)
        if isinstance(row.get("groups", ""), dict | None):
            groups = row.pop("groups") or {}
            row |= {f"groups.{name}": each for name, each in groups.items()}
        if isinstance(row.get("score"), dict):
            row.update(row.pop("score"))
        return row

    def _nested(self, value: dict[str, Any], path: str) -> Iterator[tuple[str, Any]]:
        for name, child in value.items():
            yield path + name, child
            if isinstance(child, dict):
                prefix = f"{normalized(path + name)}."
                if any(header.startswith(prefix) for header in self._dotted):
                    yield from self._nested(child, f"{path}{name}.")


def _fitting(tables: list[_Table]) -> list[_Table]:
    """Beside an array that fits, a single object with the same fields is metadata."""
    has_array = any(table.fitting and not table.is_keyed for table in tables)
    fitting = [t for t in tables if t.fitting > (1 if has_array and t.is_keyed else 0)]
    if len(fitting) == 1 and not has_array:  # it may be a detail of one row, such as its pets
        return [t for t in tables if t.is_alike and t.contains(fitting[0])] + fitting
    return fitting


def _outermost(tables: list[_Table]) -> list[_Table]:
    """`tables` has each one directly before those that it contains."""
    outer = tables[:1]
    for table in tables[1:]:
        if not outer[-1].contains(table):
            outer.append(table)
    return outer


def _is_keyed(document: dict[str, Any]) -> bool:
    """Whether the values are all numbers, all text or all objects, unlike those of one row."""
    kinds = {type(value) for value in document.values() if value is not None}
    return (kinds <= {int, float} or kinds in ({str}, {dict})) and not _ID.matches([*document])


def _with_key(key: str, row: dict[str, Any]) -> dict[str, Any]:
    """The key is the member, unless the row names one."""
    return row if "member" in map(str.casefold, row) else {"member": key} | row


def _leaves(value: dict[str, Any], path: str = "") -> Iterator[tuple[str, Any]]:
    for name, child in value.items():
        if isinstance(child, dict):
            yield from _leaves(child, f"{path}{name}."[:_KEY_CHARS_MAX])
        else:
            yield path + name, child


def _is_grid(value: object) -> bool:
    """Whether this is an array of arrays."""
    return isinstance(value, list) and bool(value) and isinstance(value[0], list)


def _is_bare_list(value: object) -> bool:
    return isinstance(value, list) and dict not in map(type, value)


def _as_members(key: str) -> str:
    keys = "the outermost keys" if key == ROOT else f"the keys of {key!r:.60}"
    return f"if {keys} are the members, pass {_option(key)} --keys members"


def _option(key: str) -> str:
    key = key[:_KEY_CHARS_MAX]
    return f"--json-key {shlex.quote(key) if key.isprintable() else repr(key)}"


def _choose(tables: list[_Table]) -> str:
    keys = ", ".join(f"{table.key!r:.60}" for table in tables[:NAMES_SHOWN_MAX])
    return f"select one with --json-key ({keys or 'none found'})"
