"""Reads and verifies a file with an exported final, without asking an agent.

The rows' digests make the hash, the header holds the hash, and the signature covers the header
(agent/finals/export_lines.py). The reader still has to check that the key is the ring's.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections.abc import Generator, Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType

from msgspec import UNSET

from agent.boards.bands import checked_bands
from agent.boards.finals.rows import FinalHash, FinalRow, hash_of_shards
from agent.boards.score_format import INTEGERS
from agent.crdt.space import decode_space
from agent.errors import Refused
from agent.finals.export_lines import (
    FORMAT,
    EndLine,
    HeaderLine,
    RowLine,
    read_line,
    read_row,
    value_of,
)
from agent.finals.signing import is_signed
from agent.host.text_files import open_text
from cluster.commands.finals.order import MergedOrder
from cluster.commands.finals.places import Places

LINE_BYTES_MAX = 64 * 2**10  # the longest line is far shorter; a file of another kind may have any
_FORMAT_NAME = re.compile(rb'\{"format":"(tallyring final \d{1,9})"')
WHOLE_LINE = (b"}\n", b"}\r\n")


class ExportError(ValueError):
    """A file is not an export, or was changed; the text names the line."""


class NewerFormatError(ExportError):
    """An export has a format that this version does not know."""


@dataclass(frozen=True, slots=True)
class Verified:
    """The first and the last line of an export whose hash and signature are right.

    uncertain_ranks: how many rows have `rank_uncertain`.
    """

    header: HeaderLine
    end: EndLine
    uncertain_ranks: int


@dataclass(frozen=True, slots=True)
class PartialExport:
    """An export that was interrupted.

    rows: how many whole lines of rows there are. size: how many bytes up to there; what follows was
        cut in the middle. complete: whether the last line is there, too.
    """

    header: HeaderLine
    rows: int
    size: int
    complete: bool


def verify(path: Path) -> Verified:
    """Verify the rows, the hash and the signature of an export.

    Raises:
        ExportError: it is not whole, or something in it was changed.
        OSError: it can't be read.
    """
    with closing(_lines(path)) as lines:
        first = next(lines, b"").removesuffix(b"\n")
        header = _header(first)
        hashes, places, uncertain_ranks = Hashes(header), Places(header), 0
        for number in range(header.members):
            line = next(lines, b"")
            if not line.endswith(b"\n"):
                raise ExportError(f"file is truncated at line {number + 2} of {header.members + 2}")
            try:
                fields, row = read_row(line, number)
                hashes.add(fields, row)
                places.add(fields, row)
                uncertain_ranks += fields.rank_uncertain is True
            except ValueError as error:
                raise ExportError(
                    f"line {number + 2} does not match the signed data: {error}"
                ) from None
        if not hashes.fit():
            raise ExportError("rows do not match the hash in the header")
        if not places.fit():
            raise ExportError("the `total` of a group does not match its number of rows")
        last = next(lines, b"")
        if not last:
            raise ExportError("file is truncated: the signature is missing")
        try:
            end = read_line(EndLine, last)
        except ValueError as error:
            raise ExportError(
                f"line {header.members + 2} is not a valid signature: {error}"
            ) from None
        if next(lines, b""):
            raise ExportError("unexpected data after the signature")
    if end.rows != header.members or not is_signed(first, end):
        raise ExportError("signature does not match the header")
    return Verified(header, end, uncertain_ranks)


def _lines(path: Path) -> Generator[bytes, None, None]:
    """Yield the non-blank lines as they were signed: UTF-8 with LF and no BOM."""
    try:
        with path.open("rb") as file, open_text(file) as text:
            while line := text.readline(LINE_BYTES_MAX):
                if line.strip(" \t\n"):
                    yield line.encode()
    except UnicodeDecodeError as error:
        raise ExportError(f"file is not valid {error.encoding.upper()} text") from None


class Hashes:
    """The hash of an export's rows, or one per shard if an older version certified them so."""

    def __init__(self, header: HeaderLine) -> None:
        self._header = header
        parts = 1 if header.shards is UNSET else len(header.shards)
        rewards = header.shard_rewards or [header.rewards or None] * parts
        self._parts = [FinalHash(bytes.fromhex(header.space), each) for each in rewards]
        self._before: RowLine | None = None
        self._order = MergedOrder() if sum(map(bool, header.shards or ())) > 1 else None

    def add(self, line: RowLine, row: FinalRow) -> None:
        """Add the next row; ValueError where its place in the merged final is not its own."""
        shard = 0 if line.shard is UNSET else line.shard
        if {line.shard is UNSET, line.shard_rank is UNSET} != {self._header.shards is UNSET}:
            raise ValueError("the shard fields do not match the header")
        if not 0 <= shard < len(self._parts):
            raise ValueError(f"shard {shard} is out of range for {len(self._parts)} shards")
        if self._order is None and line.shard_rank not in (UNSET, line.rank):
            raise ValueError(f"rank {line.rank} is not the certified rank {line.shard_rank}")
        before, self._before = self._before, line
        tied = before is not None and (before.score, before.rank) == (line.score, line.rank)
        if line.rank != line.row + 1 and not tied:
            raise ValueError(f"rank {line.rank} is inconsistent with row {line.row}")
        if line.value != value_of(line.score, self._header.score_format or INTEGERS):
            raise ValueError("the value does not match the score")
        if self._order is not None:
            self._order.add(line)
        self._parts[shard].add(row)

    def fit(self) -> bool:
        """Whether they are those of the header."""
        if self._header.shards is UNSET:
            return self._parts[0].digest().hex() == self._header.hash
        hashes = [
            part.digest() if part.members or listed else None
            for part, listed in zip(self._parts, self._header.shards, strict=True)
        ]
        shown = [None if hash_ is None else hash_.hex() for hash_ in hashes]
        return (shown, hash_of_shards(hashes).hex()) == (self._header.shards, self._header.hash)


def _header(line: bytes) -> HeaderLine:
    if (name := _FORMAT_NAME.match(line)) and name[1].decode() != FORMAT:
        raise NewerFormatError(
            f"format {name[1].decode()!r} is newer than this version's {FORMAT!r}"
        )
    try:
        header = read_line(HeaderLine, line)
        decoded = decode_space(bytes.fromhex(header.space))
        (header.score_format or INTEGERS).checked()
        if header.rewards:
            for bands in (header.rewards.bands, *header.rewards.groups.values()):
                checked_bands(bands)
    except (ValueError, Refused) as error:
        raise ExportError(f"line 1 is not a valid export header: {error}") from None
    named = (header.board, header.generation, header.window)
    if decoded is None or (decoded.board, decoded.generation, decoded.window) != named:
        raise ExportError("the window in line 1 does not match its space")
    if header.shard_rewards and len(header.shard_rewards) != len(header.shards or ()):
        raise ExportError("`shard_rewards` in line 1 does not match `shards`")
    return header


def read_partial(
    path: Path, expected: Mapping[str, object] = MappingProxyType({})
) -> PartialExport | None:
    """Read how much of an export is there; None without a whole first line.

    Args:
        expected: what its header has to say, by field; None: anything.

    Raises:
        ExportError: what is there is no export, or one of another final.
        OSError: it can't be read.
    """
    if not path.exists():
        return None
    with path.open("rb") as file:
        first = file.readline(LINE_BYTES_MAX)
        if not first.endswith(b"\n"):
            if first and not b'{"format":"tallyring final'.startswith(first[:26]):
                raise ExportError("not an export of final standings")
            return None
        header = _header(first.removeprefix(BOM_UTF8).rstrip(b"\r\n"))
        for field, value in expected.items():
            present = getattr(header, field)
            if value not in (None, present):
                raise ExportError(f"file contains an export of {field} {present}")
        size, rows = len(first), 0
        while rows < header.members:
            line = file.readline(LINE_BYTES_MAX)
            if not line.endswith(WHOLE_LINE):
                return PartialExport(header, rows, size, complete=False)
            size, rows = size + len(line), rows + 1
        end = file.readline(LINE_BYTES_MAX)
        return PartialExport(header, rows, size, complete=end.endswith(WHOLE_LINE))
