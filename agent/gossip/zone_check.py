"""Detect peers whose tzdata gives other window boundaries for a time zone in use.

Agents compare UTC offsets from about a year ago to about a year ahead, not tzdata versions, so a
release that changes only other zones or distant history raises no alarm.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple
from zlib import crc32

import msgpack

from agent.boards.windows.zones import DAY_MS, is_zone, zone_of

if TYPE_CHECKING:
    from agent.boards.catalog import Catalog

PERIOD_MS = 96 * DAY_MS
PERIODS_COMPARED = 4  # before and after the current one
PERIOD_MAX = 30_000  # keeps the compared range below the year 9999


class ZoneReport(NamedTuple):
    """(zone, checksum) pairs around the sender's period, so that clock skew has no effect."""

    period: int
    checksums: tuple[tuple[str, int], ...]


@lru_cache(1)
def zone_report(catalog: Catalog, period: int) -> ZoneReport:
    """Summarize the zones, other than UTC, that boards use."""
    definitions = [board.definition for board in catalog if board.definition is not None]
    names = {spec.zone for definition in definitions for spec in definition.windows} - {"UTC"}
    return ZoneReport(period, tuple((name, _checksum(name, period)) for name in sorted(names)))


def differing_zones(report: ZoneReport) -> list[str]:
    """Return the zones of a peer's report that have other rules here, or are unknown."""
    return [name for name, crc in report.checksums if crc != _checksum(name, report.period)]


def _checksum(name: str, period: int) -> int:
    if not is_zone(name):
        return -1
    zone = zone_of(name)
    from_ms = (period - PERIODS_COMPARED) * PERIOD_MS
    to_ms = (period + 1 + PERIODS_COMPARED) * PERIOD_MS
    return crc32(msgpack.packb([zone.offset_ms(from_ms), zone.changes(from_ms, to_ms)]))
