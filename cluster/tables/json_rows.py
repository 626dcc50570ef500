"""Finds the rows of a JSON file.

A file has one or more documents, such as the pages of an API. Its rows are the documents
themselves, the elements of an array, or the values of a keyed object, whose keys are members.
Where a file has a second plausible reading, an error lists the options that decide.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from cluster.tables.errors import LayoutError, answers_for
from cluster.tables.fields import NAMES_SHOWN_MAX, Field, normalized, not_among
from cluster.tables.headers import NUMBER, ArrayHeader
from cluster.tables.json_reader import ARRAY, END, OBJECT, JsonReader
from cluster.tables.pages import (
    KEY_CHARS_MAX,
    Origin,
    Pages,
    add_pages,
    keep_field,
    leaves,
    origin_of,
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
_Rows = Iterator[tuple[int, _Object]]


class _Table(NamedTuple):
    """An array or object that may hold rows. `fitting` of the sampled ones have the fields."""

    key: str
    is_keyed: bool
    fitting: int


class JsonRows:
    """The rows under the dotted key `chosen`, or in the only plausible place.

    Call `locate`, `require_fields` and `read` in this order, each with a new reader of the file.
    `keys` and `header` are as in `Layout`. `lists` has the file's pages of each list.
    """

    def __init__(
        self,
        fields: Mapping[str, Field],
        chosen: str | None,
        keys: str | None,
        header: list[str] | None,
    ) -> None:
        self.lists: dict[Origin, Pages] = {}
        self._chosen, self._keys, self._header = chosen, keys, header
        self._arrays = ArrayHeader([*fields.values()], header)
        self._required = [field for field in fields.values() if field.required]
        self._member = fields.get("member", Field(("member",)))
        self._value = next((f.headers[0] for f in self._required if f is not self._member), "")
        self._may_be_bare = any(field.may_be_bare for field in fields.values())
        self._data = fields.get("data", Field(("data",)))
        headers = (normalized(name) for field in fields.values() for name in field.headers)
        self._dotted = [name for name in headers if "." in name and not name.startswith("groups.")]
        self._key = chosen or ROOT
        self._is_keyed = False
        self._first: _Object | None = None  # a sample of the first document, if it is an object
        self._is_single = False  # whether that is the whole file
        self._is_one_row = False  # whether one object was read as the file's only row

    def locate(self, reader: JsonReader) -> None:
        """Decide from the first document where the rows are."""
        if reader.kind != OBJECT and self._key == ROOT:
            return
        first = reader.sample()
        if isinstance(first, dict):
            self._first, self._is_single = first, reader.kind == END
        if self._chosen is not None:
            rows = _objects_at(first, "" if self._key == ROOT else f"{self._key}.")
            self._is_keyed = any(not self._member.matches([*self._flattened(row)]) for row in rows)
        elif self._header or not self._fits(first):
            self._choose_table(first)
        if self._keys is not None:
            self._is_keyed = self._keys == "members"
        if self._key == ROOT and (origin := origin_of(first)).regions:
            self.lists[origin] = Pages(saved_at=page_of(first, ROOT, 0).saved_at)

    def require_fields(self, reader: JsonReader) -> None:
        """Raise LayoutError if there are rows, but none has one of the required fields."""
        unseen, first = self._required, None
        for _, row in self.read(reader):
            first = first or row
            unseen = [field for field in unseen if not field.matches([*row])]
            if not unseen:
                return
        if first is None:
            return
        names = [name for name, _ in leaves(first)]
        cause = f"no row has a field {not_among(unseen, names)}"
        if not self._is_one_row:
            raise LayoutError(cause, names=names)
        keys = [self._within(key) for key, each in first.items() if isinstance(each, dict | list)]
        options = (*answers_for("--json-key", keys[:NAMES_SHOWN_MAX]), _KEYS[0])
        raise LayoutError(f"{cause}; if this object is not a row, pass {' or '.join(options)}")

    def read(self, reader: JsonReader) -> _Rows:
        """Yield each row with its line. Selected nested fields have dotted names."""
        if self._key != ROOT:
            self.lists = {}  # `require_fields` has read some pages already
        while reader.kind != END:
            rows = self._rows(reader) if self._key == ROOT else self._pages(reader)
            for line, row in rows:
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
            raise _undecided("has several sets of rows", [table.key for table in tables])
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
        add_pages(self.lists, origin_of(fields), page_of(fields, self._key, count))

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
            keys = [table.key for table in self._tables(self._first or {})]
            if keys and self._chosen is not None and self._key not in keys:
                raise _undecided(cause, keys, line)
            raise LayoutError(f"{cause}; remove it if it is not a page of rows", line)

    def _rows(self, reader: JsonReader) -> _Rows:
        """Read an array of rows, a keyed object, or one row."""
        if reader.kind == ARRAY and (self._key != ROOT or self._first is None):
            for _ in reader.elements():
                line, value = reader.line, reader.value()
                if isinstance(value, list):
                    if (row := self._arrays.row(value, line)) is not None:
                        yield line, row
                elif self._may_be_bare and not isinstance(value, dict):
                    yield line, {self._value: value}
                else:
                    yield line, self._checked(value, line)
        elif self._header:
            raise LayoutError(_NOT_ARRAYS)
        elif reader.kind == OBJECT and self._is_keyed:
            yield from self._keyed_rows(reader)
        else:
            line, value = reader.line, reader.value()
            row = self._checked(value, line)
            self._is_one_row = self._is_single
            if self._is_single and not self._keys and self._fits(row) and _has_only_numbers(row):
                cause = "the keys of an object of numbers may be members, or the fields of one row"
                raise LayoutError(f"{cause}; pass {' or '.join(_KEYS)}", line, answers=_KEYS)
            yield line, row

    def _checked(self, row: object, line: int) -> _Object:
        """Reject a row that contains rows, such as a club with its members."""
        if not isinstance(row, dict):
            raise LayoutError("not a JSON object; expected one object per row", line)
        if self._header:
            raise LayoutError(_NOT_ARRAYS, line)
        if self._chosen is not None or {list, dict}.isdisjoint(map(type, row.values())):
            return row
        for table in self._tables(row, keys_are_members=False):
            name = table.key.partition(".")[0]
            is_data = (name == "data" or self._data.matches([name])) and self._fits(row)
            if table.fitting and table.key != ROOT and not is_data:
                keys = [self._within(table.key), self._key]
                raise _undecided("the object may be a row, or contain rows", keys, line)
        return row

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
                cause = f"{key!r:.60} may be a member, or a field of a saved response or error"
                remedy = "check the file, and pass --keys members if it is a member"
                raise LayoutError(f"{cause}; {remedy}", line, answers=_KEYS)
            yield line, _with_key(key, value if isinstance(value, dict) else {self._value: value})

    def _within(self, key: str) -> str:
        """The `--json-key` of a field of the rows."""
        return key if self._key == ROOT else f"{self._key}.{key}"

    def _fits(self, row: _Object) -> bool:
        names = [*self._flattened(row)]
        return all(field.matches(names) for field in self._required)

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


def _objects_at(value: object, path: str) -> Iterator[_Object]:
    """Yield the objects at a path, which may lead through arrays."""
    if isinstance(value, list) and path:
        for element in value:
            yield from _objects_at(element, path)
    elif isinstance(value, dict):
        if not path:
            yield value
        for name, child in value.items():
            if path.startswith(f"{name}."):
                yield from _objects_at(child, path.removeprefix(f"{name}."))


def _has_only_numbers(row: _Object) -> bool:
    return all(each is None or NUMBER.fullmatch(str(each)) for each in row.values())


def _with_key(key: str, row: _Object) -> _Object:
    """The key is the member, unless the row names one."""
    return row if "member" in map(str.casefold, row) else {"member": key} | row


def _undecided(cause: str, keys: Sequence[str], line: int = 0) -> LayoutError:
    answers = answers_for("--json-key", keys[:NAMES_SHOWN_MAX])
    return LayoutError(f"{cause}; pass {' or '.join(answers)}", line, answers=answers)
