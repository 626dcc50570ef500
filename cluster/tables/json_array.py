"""Streams the elements of a JSON array, which may be a single line of any length."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

_SPACE = re.compile(r"\s*")


class ArrayReader:
    """Decodes an array from pieces of text. `line` is where the current element or error is.

    Iterating raises ValueError if the array is invalid or an element exceeds `chars_max`.
    """

    def __init__(self, pieces: Iterator[str], decoder: json.JSONDecoder, chars_max: int) -> None:
        self.line = 1
        self._pieces = pieces
        self._decoder = decoder
        self._chars_max = chars_max
        self._text = ""
        self._position = 0

    def __iter__(self) -> Iterator[Any]:
        self._expect("[")
        if self._peek() != "]":
            yield from self._element()
            while self._peek() == ",":
                self._expect(",")
                yield from self._element()
        self._expect("]")
        if self._peek():
            raise ValueError("unexpected text after the array")

    def _element(self) -> Iterator[Any]:
        self._peek()
        try:
            element, end = self._decoder.raw_decode(self._text, self._position)
        except json.JSONDecodeError as error:
            is_cut = len(self._text) - self._position >= self._chars_max
            limit = f", or an element exceeds {self._chars_max:,} characters" if is_cut else ""
            self._advance(error.pos)
            raise ValueError(error.msg + limit) from None
        yield element
        self._advance(end)

    def _expect(self, character: str) -> None:
        if self._peek() != character:
            raise ValueError("expected ',' or ']'" if self._peek() else "the file ends too early")
        self._advance(self._position + 1)

    def _peek(self) -> str:
        """Skip white space and return the next character, with a whole element buffered."""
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
