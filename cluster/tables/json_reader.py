"""Streams the values of a JSON text, which may be a single line of any length."""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Iterator
from typing import Any

_SPACE = re.compile(r"\s*")


class JsonReader:
    """Decodes pieces of text. `line` is where the current value or error is.

    Its iterators raise ValueError if the text is invalid or a value exceeds `chars_max`.
    """

    def __init__(self, pieces: Iterator[str], decoder: json.JSONDecoder, chars_max: int) -> None:
        self.line = 1
        self._pieces = pieces
        self._decoder = decoder
        self._chars_max = chars_max
        self._text = ""
        self._position = 0

    def values(self) -> Iterator[Any]:
        """Yield consecutive values, as in JSON Lines. An error has the line of its value."""
        while self._peek():
            line = self.line
            try:
                yield from self._value()
            except ValueError:
                self.line = line
                raise

    def elements(self) -> Iterator[Any]:
        """Yield the elements of the next value, an array."""
        for _ in self._items("[", "]"):
            yield from self._value()

    def arrays(self, prefix: str = "") -> Iterator[tuple[str, Iterator[Any]]]:
        """Yield the dotted key and the elements of each array in the next value, an object."""
        for _ in self._items("{", "}"):
            if self._peek() != '"':
                raise ValueError("expected a field name in double quotes")
            (key,) = self._value()
            self._expect(":")
            if self._peek() == "{":
                yield from self.arrays(f"{prefix}{key}.")
            elif self._peek() == "[":
                yield prefix + key, (elements := self.elements())
                deque(elements, maxlen=0)  # skip those that the caller has not read
            else:
                (_,) = self._value()

    def is_at_end(self) -> bool:
        """Whether only white space remains."""
        return not self._peek()

    def _items(self, opening: str, closing: str) -> Iterator[None]:
        """Stop before each item between two brackets; the caller reads it."""
        self._expect(opening)
        if self._peek() != closing:
            yield
            while self._peek() == ",":
                self._expect(",")
                yield
        self._expect(closing, f"',' or {closing!r}")

    def _value(self) -> Iterator[Any]:
        self._peek()
        try:
            value, end = self._decoder.raw_decode(self._text, self._position)
        except json.JSONDecodeError as error:
            is_cut = len(self._text) - self._position >= self._chars_max
            limit = f", or a value exceeds {self._chars_max:,} characters" if is_cut else ""
            self._advance(error.pos)
            raise ValueError(error.msg + limit) from None
        yield value
        self._advance(end)

    def _expect(self, character: str, expected: str = "") -> None:
        if not self._peek():
            raise ValueError("the file ends too early")
        if self._peek() != character:
            raise ValueError(f"expected {expected or repr(character)}")
        self._advance(self._position + 1)

    def _peek(self) -> str:
        """Skip white space and return the next character, with a whole value buffered."""
        while True:
            space = _SPACE.match(self._text, self._position)
            assert space is not None
            self._advance(space.end())
            if len(self._text) - self._position >= self._chars_max or not self._refill():
                return self._text[self._position : self._position + 1]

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
