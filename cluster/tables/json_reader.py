"""Streams the values of a JSON text, which may be a single line of any length."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from itertools import takewhile
from typing import Any

import ijson

from cluster.tables.errors import InputError
from cluster.tables.lines import ROW_CHARS_MAX

OBJECT, ARRAY, END = "start_map", "start_array", "end_file"
# ijson's C backend would turn half of a surrogate pair into "?", and so rename a member. It also
# corrupts its results if an integer exceeds Python's limit of 4,300 digits.
_HALF_PAIR = re.compile(
    r"(?<!\\)(\\\\)*\\ud[89ab]..(?=[^\\]|\\[^u]|\\u[^d]|\\ud[^c-f])", re.IGNORECASE
)
_DIGITS_MAX = 2_000
_LONG_NUMBER = re.compile(rf"[0-9](?<![0-9]{{2}})[0-9]{{{_DIGITS_MAX}}}")
_CHUNK_CHARS = 2**14
_SAMPLE_FIELDS_MAX = 100  # per object
_SAMPLE_FIELD_CHARS = 50  # what a field costs besides its name


class JsonReader:
    """A cursor over ijson's events. `kind` is the first event of the next value, on `line`.

    Raises InputError if the text is invalid, or a value exceeds ROW_CHARS_MAX.
    """

    def __init__(self, lines: Iterable[str]) -> None:
        self.line = 1
        self._value_chars = self._sample_chars = 0
        self._events = self._parse(lines)
        self.kind, self._content = next(self._events)

    def value(self) -> Any:
        """Consume and return the next value."""
        value = self._build(self.kind, self._content)
        self._advance()
        return value

    def elements(self) -> Iterator[None]:
        """Stop before each element of the next value, an array. The caller consumes it."""
        self._advance()
        while self.kind != "end_array":
            yield
        self._advance()

    def names(self) -> Iterator[str]:
        """Yield each field name of the next value, an object. The caller consumes its value."""
        self._advance()
        while self.kind != "end_map":
            yield self.value()
        self._advance()

    def sample(self) -> Any:
        """Consume a value of any size, keeping only the start of each array and object."""
        self._sample_chars = 0
        return self._sample(ROW_CHARS_MAX)

    def _sample(self, limit: int) -> Any:
        """A field may use half of what remains until `limit`, so that the next are seen too."""
        if self.kind == ARRAY:
            first: list[Any] = []
            for _ in self.elements():
                if first:
                    self._skip()
                else:
                    first.append(self._sample(limit))
            return first
        if self.kind != OBJECT:
            value = self.value()
            return value[:1_000] if isinstance(value, str) else value
        fields: dict[str, Any] = {}
        for name in self.names():
            if len(fields) == _SAMPLE_FIELDS_MAX or self._sample_chars > limit:
                self._skip()
            else:
                self._sample_chars += len(name) + _SAMPLE_FIELD_CHARS
                fields[name] = self._sample((self._sample_chars + limit) // 2)
        return fields

    def _skip(self) -> None:
        if self.kind in (ARRAY, OBJECT):
            for _ in self.elements() if self.kind == ARRAY else self.names():
                self._skip()
        else:
            self._advance()

    def _build(self, kind: str, content: Any) -> Any:
        if kind == ARRAY:
            starts = takewhile(lambda event: event[0] != "end_array", self._events)
            return [self._build(*event) for event in starts]
        if kind != OBJECT:
            return float(content) if type(content) is Decimal else content
        fields = {}
        while (name := next(self._events)[1]) is not None:
            if name in fields:
                raise self._invalid(f"the field {name!r:.60} occurs twice")
            fields[name] = self._build(*next(self._events))
        return fields

    def _invalid(self, cause: str) -> InputError:
        return InputError(f"invalid JSON: {cause}", line=self.line)

    def _advance(self) -> None:
        self._value_chars = 0
        self.kind, self._content = next(self._events)

    def _parse(self, lines: Iterable[str]) -> Iterator[tuple[str, Any]]:
        events = ijson.sendable_list()
        parser = ijson.basic_parse_coro(events, multiple_values=True)
        try:
            for chunk in self._chunks(lines):
                parser.send(chunk.encode())
                yield from events
                events.clear()
            parser.close()
        except (UnicodeDecodeError, InvalidOperation):
            raise self._invalid("an escape or exponent is invalid") from None
        except ijson.JSONError as error:
            (message,) = error.args  # bytes if the excerpt starts or ends within a character
            message = message.decode(errors="ignore") if isinstance(message, bytes) else message
            cause, *excerpt = message.splitlines()[:2]
            near = "".join(f" near {text.strip()!r}" for text in excerpt if text.strip())
            raise self._invalid(f"{cause.rstrip('.')}{near}") from None
        finally:
            with suppress(ijson.JSONError):  # if the caller stops early, the text is incomplete
                parser.close()
        yield from events
        yield END, None

    def _chunks(self, lines: Iterable[str]) -> Iterator[str]:
        """A chunk has at most one line, because the parser does not count lines."""
        recent = " "
        for line in lines:
            self.line += recent.endswith(("\n", "\r"))
            for start in range(0, len(line), _CHUNK_CHARS):
                chunk = line[start : start + _CHUNK_CHARS]
                recent = recent[-16:] + chunk  # an escape may span two chunks
                if "\\" in recent and _HALF_PAIR.search(recent, 1):
                    raise self._invalid("half of a surrogate pair")
                if len(chunk) > _DIGITS_MAX and _LONG_NUMBER.search(chunk):
                    raise self._invalid(f"over {_DIGITS_MAX:,} digits")
                if self._value_chars > ROW_CHARS_MAX:
                    raise self._invalid(f"a value exceeds {ROW_CHARS_MAX:,} characters")
                self._value_chars += len(chunk)
                yield chunk
