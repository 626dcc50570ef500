"""Streams the values of a JSON text, which may be a single line of any length."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

_SPACE = re.compile(r"\s*")
_OUTLINE_FIELDS_MAX = 100  # per object
_OUTLINE_FIELD_CHARS = 50  # what a field costs besides its name


class JsonReader:
    """Decodes pieces of text. `line` is where the current value or error is.

    Its methods raise ValueError if the text is invalid or a value exceeds `chars_max`.
    """

    def __init__(self, pieces: Iterator[str], decoder: json.JSONDecoder, chars_max: int) -> None:
        self.line = 1
        self._pieces = pieces
        self._decoder = decoder
        self._chars_max = chars_max
        self._text = ""
        self._position = 0
        self._outline_chars = 0

    def peek(self) -> str:
        """Skip white space and return the next character, with a whole value buffered."""
        while True:
            space = _SPACE.match(self._text, self._position)
            assert space is not None
            self._advance(space.end())
            if len(self._text) - self._position >= self._chars_max or not self._refill():
                return self._text[self._position : self._position + 1]

    def value(self) -> Any:
        """Decode the next value. After an error, `line` is where the value starts."""
        self.peek()
        try:
            value, end = self._decoder.raw_decode(self._text, self._position)
        except json.JSONDecodeError as error:
            is_cut = len(self._text) - self._position >= self._chars_max
            limit = f", or a value exceeds {self._chars_max:,} characters" if is_cut else ""
            line = self.line + self._text.count("\n", self._position, error.pos)
            place = f" in line {line}" if line != self.line else ""
            raise ValueError(f"{error.msg.removesuffix(' at')}{place}{limit}") from None
        self._advance(end)
        return value

    def preview(self) -> Any:
        """Decode the next value without consuming it; None if it is too large or invalid."""
        self.peek()
        with suppress(ValueError):
            return self._decoder.raw_decode(self._text, self._position)[0]
        return None

    def elements(self) -> Iterator[None]:
        """Stop before each element of the next value, an array. The caller consumes it."""
        return self._items("[", "]")

    def names(self) -> Iterator[str]:
        """Yield each field name of the next value, an object. The caller consumes its value."""
        for _ in self._items("{", "}"):
            if self.peek() != '"':
                raise ValueError("expected a field name in double quotes")
            name = self.value()
            self._expect(":")
            yield name

    def skip(self) -> None:
        """Consume the next value, of any size."""
        opening = self.peek()
        try:
            self.value()
        except ValueError:
            if opening not in ("[", "{"):
                raise
            for _ in self.elements() if opening == "[" else self.names():
                self.skip()

    def outline(self) -> Any:
        """Consume the next value, of any size. If it is large, return only a sample of it."""
        with suppress(ValueError):
            return self.value()
        self._outline_chars = 0
        return self._sample(self._chars_max)

    def _sample(self, limit: int) -> Any:
        """Keep an array's first element, an object's first fields, and the types of values.

        A field may use half of what remains until `limit`, so that the next ones are seen too.
        """
        opening = self.peek()
        if opening not in ("[", "{"):
            value = self.value()
            return "" if isinstance(value, str) else value
        is_array, sample = opening == "[", dict[str | None, Any]()
        for name in self.elements() if is_array else self.names():
            is_full = len(sample) == (1 if is_array else _OUTLINE_FIELDS_MAX)
            if is_full or self._outline_chars > limit:
                self.skip()
            else:
                self._outline_chars += len(name or "") + _OUTLINE_FIELD_CHARS
                sample[name] = self._sample(
                    limit if is_array else (self._outline_chars + limit) // 2
                )
        return [*sample.values()] if is_array else sample

    def _items(self, opening: str, closing: str) -> Iterator[None]:
        """Stop before each item between two brackets; the caller reads it."""
        self._expect(opening)
        if self.peek() != closing:
            yield
            while self.peek() == ",":
                self._expect(",")
                yield
        self._expect(closing, f"',' or {closing!r}")

    def _expect(self, character: str, expected: str = "") -> None:
        if not self.peek():
            raise ValueError("the file ends too early")
        if self.peek() != character:
            raise ValueError(f"expected {expected or repr(character)}")
        self._advance(self._position + 1)

    def _refill(self) -> bool:
        pieces, size = [], 0
        while size < self._chars_max and (piece := next(self._pieces, "")):
            pieces.append(piece)
            size += len(piece)
        if pieces:
            self._text, self._position = "".join([self._text[self._position :], *pieces]), 0
        return bool(pieces)

    def _advance(self, position: int) -> None:
        self.line += self._text.count("\n", self._position, position)
        self._position = position
