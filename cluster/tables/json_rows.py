"""Finds the rows of a JSON file.

A file has one or more documents, such as the pages of an API. Its rows are the documents
themselves, the elements of an array, or the values of a keyed object, whose keys are members.
Where a file has a second plausible reading, an error lists the options that decide.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, NamedTuple

from cluster.tables.errors import InputError, MissingColumnError, answers_for, undecided
from cluster.tables.fields import NAMES_SHOWN_MAX, Field, missing_fields, normalized, not_among
from cluster.tables.headers import NUMBER, ROWS_SHOWN, Header, no_header
from cluster.tables.json_reader import ARRAY, END, OBJECT, JsonReader
from cluster.tables.layout import Layout
from cluster.tables.lines import Lines
from cluster.tables.pages import (
    KEY_CHARS_MAX,
    Origin,
    Pages,
    add_pages,
    keep_field,
    leaves,
    page_of,
)

ROOT = "."
_KEYS = ("--keys members", "--keys fields")
_RESPONSE_FIELD = re.compile(
    r"(err(or)?|status|http)[_-]?(code|message|msg|description|status)?|errors|errno|code|message"
    r"|msg|detail|retry[_-]?after.*|(rate[_-]?)?limit|offset|count|(per[_-]?)?page"
    r"|total[_-]?(count|pages|results)",
    re.IGNORECASE,
)
_NOT_ARRAYS = "--header applies only to CSV and to rows that are JSON arrays"
_Object = dict[str, Any]
_Rows = Iterator[tuple[int, _Object]]  # each with its line


class _Table(NamedTuple):
    """An array or object that may hold rows. `fitting` of the sampled ones have the fields."""

    key: str
    is_keyed: bool
    fitting: int


class JsonRows:
    """The line and the fields of each row. Selected nested fields have dotted names.

    The rows are under the layout's `json_key`, or in the only plausible place. After they are read,
    `lists` has the file's pages of each list.
    """

    def __init__(self, lines: Lines, fields: Mapping[str, Field], layout: Layout) -> None:
        self.lists: dict[Origin, Pages] = {}
        self._lines, self._fields = lines, fields
        self._chosen, self._keys, self._header = layout.json_key, layout.keys, layout.names
        self._required = [field for field in fields.values() if field.required]
        self._member = fields.get("member", Field(("member",)))
        self._value = next((f.headers[0] for f in self._required if f is not self._member), "")
        self._may_be_bare = any(field.may_be_bare for field in fields.values())
        self._data = fields.get("data", Field(("data",)))
        headers = (normalized(name) for field in fields.values() for name in field.headers)
        self._dotted = [name for name in headers if "." in name and not name.startswith("groups.")]
        self._key = self._chosen or ROOT
        self._is_keyed = False
        self._names: list[str] = []  # of the cells of arrays
        self._first: _Object | None = None  # a sample of the first document, if it is an object
        self._is_single = False  # whether that is the whole file
        self._may_be_keyed = False  # whether an object that may hold rows was read as one row

    def __iter__(self) -> _Rows:
        self._locate()
        self._require_fields()
        return self._all_rows()

    def _locate(self) -> None:
        """Decide from the first document where the rows are."""
        reader = JsonReader(self._lines)
        if reader.kind == OBJECT:
            first = self._first = reader.sample()
            self._is_single = reader.kind == END
            if self._chosen is not None:
                rows = dict(_objects(first)).get("" if self._key == ROOT else f"{self._key}.")
                self._is_keyed = rows is not None and not self._member.matches(
                    [*self._flattened(rows)]
                )
            elif self._header or not self._fits(first):
                self._choose_table(first)
        if self._keys is not None:
            self._is_keyed = self._keys == "members"

    def _require_fields(self) -> None:
        """Reject a file that has rows, of which none has one of the required fields."""
        unseen, first = dict(self._fields), None
        for _, row in self._all_rows():
            first = first or row
            unseen = {name: field for name, field in unseen.items() if not field.matches([*row])}
            if not missing_fields(unseen, []):
                return
        if first is None:
            return
        names = [name for name, _ in leaves(first)]
        cause = f"no row has a field {not_among(unseen, names)}"
        if self._may_be_keyed:
            keys = [
                self._within(key) for key, each in first.items() if isinstance(each, dict | list)
            ]
            options = " or ".join([*answers_for("--json-key", keys[:NAMES_SHOWN_MAX]), _KEYS[0]])
            raise InputError(f"{cause}; if this object is not a row, pass {options}")
        raise MissingColumnError(cause, names)

    def _all_rows(self) -> _Rows:
        self.lists = {}
        if self._key == ROOT and self._first:  # a response about one member is no page of a list
            origin, page = page_of(self._first, ROOT, 0)
            if origin.regions:
                self.lists[origin] = Pages(saved_at=page.saved_at)
        reader = JsonReader(self._lines)
        while reader.kind != END:
            for line, row in self._rows(reader) if self._key == ROOT else self._pages(reader):
                yield line, self._flattened(row)

    def _choose_table(self, first: _Object) -> None:
        """Prefer the tables whose rows have the required fields."""
        tables = [*self._tables(first)]
        names = [*self._flattened(first)]
        may_be_row = any(field.matches(names) for field in self._required)
        if any(table.key == ROOT and table.fitting > 1 for table in tables):
            may_be_row = False  # a member is called like a field
        may_be_keyed = self._is_single and not may_be_row
        tables = [table for table in tables if may_be_keyed or not table.is_keyed]
        if any(table.fitting and not table.is_keyed for table in tables):
            # Next to an array of rows, a single object with the same fields is metadata.
            tables = [table for table in tables if table.fitting > (1 if table.is_keyed else 0)]
        elif any(table.fitting for table in tables):
            tables = [table for table in tables if table.fitting or table.is_keyed]
        elif may_be_row and not self._is_single:
            tables = []
        else:  # the rows lack a field; what keyed rows contain is no alternative
            outer = tuple("" if t.key == ROOT else f"{t.key}." for t in tables if t.is_keyed)
            tables = [t for t in tables if t.key == ROOT or not t.key.startswith(outer)]
        if len(tables) > 1:
            raise _which_key("has several sets of rows", [table.key for table in tables])
        if tables:
            self._key, self._is_keyed, _ = tables[0]
        elif may_be_keyed and "id" not in first:
            kinds = {type(value) for value in first.values() if value is not None}
            self._is_keyed = kinds <= {int, float} or kinds == {str}

    def _tables(self, document: _Object, *, keys_are_members: bool = True) -> Iterator[_Table]:
        """Each table comes before those that it contains."""
        for path, value in _objects(document):
            if all(isinstance(child, dict | None) for child in value.values()):
                rows = [_with_key(k, v) if keys_are_members else v for k, v in value.items() if v]
                fitting = sum(map(self._fits, rows))
                first, *others = [*filter(None, value.values())] or [{}]
                if fitting or (others and not first.keys().isdisjoint(others[0])):
                    yield _Table(path[:-1] or ROOT, True, 0 if self._header else fitting)
            for name, child in value.items():
                if not isinstance(child, list):
                    continue
                if child and isinstance(child[0], dict):
                    yield _Table(path + name, False, not self._header and self._fits(child[0]))
                elif child and isinstance(child[0], list):
                    yield _Table(path + name, False, bool(self._header))
                elif self._may_be_bare and path + name == f"{self._value}s":
                    yield _Table(name, False, keys_are_members)

    def _pages(self, reader: JsonReader) -> _Rows:
        """Read a page, or an array of them, and add it to its list."""
        if reader.kind == ARRAY:
            for _ in reader.elements():
                yield from self._pages(reader)
            return
        fields: _Object = {}
        count = 0
        for row in self._rows_under(reader, "", fields):
            count += 1
            yield row
        add_pages(self.lists, *page_of(fields, self._key, count))

    def _rows_under(self, reader: JsonReader, path: str, fields: _Object) -> _Rows:
        """Search the next value, whose key is `path` without its last dot. Fills `fields`."""
        line, target = reader.line, f"{self._key}."
        has_rows = True
        if path == target and reader.kind in (ARRAY, OBJECT):
            yield from self._rows(reader)
        elif reader.kind == ARRAY:
            for _ in reader.elements():
                yield from self._rows_under(reader, path, fields)
        elif reader.kind == OBJECT:
            has_rows = False
            for name in reader.names():
                if target.startswith(f"{path}{name}."):
                    has_rows = True
                    yield from self._rows_under(reader, f"{path}{name}.", fields)
                else:
                    keep_field(fields, path + name, reader.sample())
        else:
            has_rows = reader.value() is None
        if not has_rows:
            cause = f"the value has no rows under {self._key!r:.60}"
            remedy = "correct --json-key, or remove the value if it is not a page of rows"
            raise InputError(f"{cause}; {remedy}", line=line)

    def _rows(self, reader: JsonReader) -> _Rows:
        """Read an array of rows, a keyed object, or one row."""
        if reader.kind == ARRAY and (self._key != ROOT or self._first is None):
            yield from self._listed_rows(reader)
        elif self._header:
            raise InputError(_NOT_ARRAYS)
        elif reader.kind == OBJECT and self._is_keyed:
            yield from self._keyed_rows(reader)
        else:
            line, value = reader.line, reader.value()
            row = self._checked(value, line)
            self._may_be_keyed = self._is_single or self._key != ROOT
            if self._is_single and not self._keys and self._fits(row) and _has_only_numbers(row):
                cause = "the keys of an object of numbers may be members, or the fields of one row"
                raise undecided(cause, _KEYS, line)
            yield line, row

    def _listed_rows(self, reader: JsonReader) -> _Rows:
        """Rows that are arrays have the names of `header`, or else those in the first of them."""
        elements = ((reader.line, reader.value()) for _ in reader.elements())
        for line, value in elements:
            if not isinstance(value, list):
                is_bare = self._may_be_bare and not isinstance(value, dict)
                yield line, {self._value: value} if is_bare else self._checked(value, line)
                continue
            texts = [*map(str, value)]
            if texts and not self._names:
                self._names = Header(self._fields, self._header or texts, line).names
                if missing_fields(self._fields, self._names):
                    below = (row for _, row in islice(elements, ROWS_SHOWN) if type(row) is list)
                    raise no_header(self._fields, [value, *below], line)
            if len(value) > len(self._names):
                cause = f"expected {len(self._names)} columns, found {len(value)}"
                raise InputError(f"{cause}; name every column", line=line)
            if texts and texts != self._names:
                yield line, dict(zip(self._names, value, strict=False))

    def _checked(self, row: object, line: int) -> _Object:
        """Reject a row that contains rows, such as a club with its members."""
        if not isinstance(row, dict):
            raise InputError("not a JSON object; expected one object per row", line=line)
        if self._header:
            raise InputError(_NOT_ARRAYS, line=line)
        if self._chosen is not None or {list, dict}.isdisjoint(map(type, row.values())):
            return row
        for table in self._tables(row, keys_are_members=False):
            name = table.key.partition(".")[0]
            is_data = (name == "data" or self._data.matches([name])) and self._fits(row)
            if table.fitting and table.key != ROOT and not is_data:
                keys = [self._within(table.key), self._key]
                raise _which_key("the object may be a row, or contain rows", keys, line)
        return row

    def _keyed_rows(self, reader: JsonReader) -> _Rows:
        kinds = set()
        for key in reader.names():
            line, value = reader.line, reader.value()
            if value is not None:
                kinds.add(isinstance(value, dict))
            if len(kinds) > 1 or isinstance(value, list):
                cause = f"{key!r:.60} is not a member's row like the others"
                remedy = "remove it, or select the rows with --json-key"
                raise InputError(f"{cause}; {remedy}", line=line)
            if self._keys is None and _RESPONSE_FIELD.fullmatch(key):
                cause = f"{key!r:.60} may be a member, or a field of a saved response or error"
                remedy = "check the file, and pass --keys members if it is a member"
                raise InputError(f"{cause}; {remedy}", _KEYS, line=line)
            yield line, _with_key(key, value if isinstance(value, dict) else {self._value: value})

    def _within(self, key: str) -> str:
        """The `--json-key` of a field of the rows."""
        return key if self._key == ROOT else f"{self._key}.{key}"

    def _fits(self, row: _Object) -> bool:
        return not missing_fields(self._fields, [*self._flattened(row)])

    def _flattened(self, row: _Object) -> _Object:
        """Add the selected nested fields, and the API's nested `groups` and score columns."""
        row = dict(self._nested(row, "")) | row if self._dotted else dict(row)
        if isinstance(row.get("groups", ""), dict | None):
            groups = row.pop("groups") or {}
            row |= {f"groups.{name}": each for name, each in groups.items()}
        if isinstance(row.get("score"), dict):
            row.update(row.pop("score"))
        return row

    def _nested(self, value: _Object, path: str) -> Iterator[tuple[str, Any]]:
        for name, child in value.items():
            yield path + name, child
            if isinstance(child, dict):
                prefix = f"{normalized(path + name)}."
                if any(header.startswith(prefix) for header in self._dotted):
                    yield from self._nested(child, f"{path}{name}.")


def _objects(value: _Object, path: str = "") -> Iterator[tuple[str, _Object]]:
    """Yield an object and those nested in it. A path has a dot after each name."""
    yield path, value
    for name, child in value.items():
        if isinstance(child, dict):
            yield from _objects(child, f"{path}{name}."[:KEY_CHARS_MAX])


def _has_only_numbers(row: _Object) -> bool:
    return all(each is None or NUMBER.fullmatch(str(each)) for each in row.values())


def _with_key(key: str, row: _Object) -> _Object:
    """The key is the member, unless the row names one."""
    return row if "member" in map(str.casefold, row) else {"member": key} | row


def _which_key(cause: str, keys: Sequence[str], line: int = 0) -> InputError:
    return undecided(cause, answers_for("--json-key", keys[:NAMES_SHOWN_MAX]), line)
