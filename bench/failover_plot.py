"""Draws the death with the longest wait from the failover benchmark's data, as SVG."""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator
from math import ceil, log10
from pathlib import Path
from typing import Any

WIDTH, HEIGHT, LEFT, RIGHT = 900, 480, 70, 875
PANEL, RATES_Y, WAITS_Y = 140, 235, 425  # the panels' height and baselines
INK, GRID, SHADE = "#1f2328", "#d1d9e0", "#f0f2f4"
BARS = {
    "eu": ("#0072b2", "by eu"),
    "us": ("#e69f00", "by us"),
    "failed": ("#cf222e", "failed requests"),
}
DOTS = {"write_wait_s": (INK, "write"), "read_wait_s": ("#00a67d", "read")}
WAITS = ("1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s")


def _text(x: float, y: float, text: object, anchor: str = "start", weight: int = 400) -> str:
    return (
        f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-weight="{weight}">{text}</text>'
    )


def _box(x: float, y: float, width: float, height: float, color: str) -> str:
    return f'<path d="M{x:.1f} {y:.1f}h{width:.1f}v{height:.1f}H{x:.1f}z" fill="{color}"/>'


def _shapes(death: dict[str, Any], bucket_s: float) -> Iterator[str]:
    victim, died_s = death["victim"], death["died_s"]
    buckets = death["servers"][victim]
    end_s = buckets[-1]["at_s"] + bucket_s
    per_s = (RIGHT - LEFT) / end_s
    died_x, restarted_x = LEFT + died_s * per_s, LEFT + death["restarted_s"] * per_s
    peak = max(sum(bucket.get(key, 0) for key in BARS) for bucket in buckets) / bucket_s
    rate_max = 100 * ceil(peak / 100)
    rates = range(0, rate_max + 1, rate_max // 4)
    failed = sum(bucket.get("failed", 0) for bucket in buckets)
    wait_s = max(bucket.get(key, 0) for bucket in buckets for key in DOTS)
    decades = 4 if wait_s <= 10 else 5
    waits = WAITS[: decades + 1]
    summary = f"failed requests: {failed:,}; longest wait: {wait_s:.1f} s"
    yield _text(LEFT, 26, f"A game server loses its nearest region ({summary})", weight=700)
    yield _text(died_x, 88, f"{victim} stops responding", "middle")
    yield _text(restarted_x, 88, f"{victim} is restarted", "middle")
    for base_y, title_y, title, ticks, series in (
        (RATES_Y, 60, "Writes acknowledged per second", rates, BARS),
        (WAITS_Y, 272, "Longest wait, by the request's start time (log scale)", waits, DOTS),
    ):
        yield _text(LEFT, title_y, title, weight=700)
        yield _box(died_x, base_y, restarted_x - died_x, -PANEL, SHADE)
        for index, tick in enumerate(ticks):
            y = base_y - index * PANEL / (len(ticks) - 1)
            yield _box(LEFT, y, RIGHT - LEFT, 1, GRID)
            yield _text(LEFT - 8, y + 5, tick, "end")
        for index, (color, label) in enumerate(series.values()):
            yield _box(600 + 75 * index, title_y, 11, -11, color)
            yield _text(616 + 75 * index, title_y, label)
        yield from (_box(x, base_y, 1, -PANEL, INK) for x in (died_x, restarted_x))
    for second in range(-5 * int(died_s / 5), ceil(end_s - died_s), 5):
        yield _text(died_x + second * per_s, WAITS_Y + 20, second, "middle")
    yield _text((LEFT + RIGHT) / 2, WAITS_Y + 42, "Seconds since the failure", "middle")
    for bucket in buckets:
        x, y, width = LEFT + bucket["at_s"] * per_s, float(RATES_Y), bucket_s * per_s
        for key in filter(bucket.get, BARS):
            height = max(bucket[key] / bucket_s / rate_max * PANEL, 1)
            yield _box(x, y, width * 0.9, -height, BARS[key][0])
            y -= height
        for key, radius in zip(DOTS, (3.8, 2.5), strict=True):  # both show if they coincide
            if key in bucket:
                y = WAITS_Y - log10(max(bucket[key] * 1000, 1)) * PANEL / decades
                center = f'cx="{x + width / 2:.1f}" cy="{y:.1f}"'
                yield f'<circle {center} r="{radius}" fill="{DOTS[key][0]}"/>'


def draw(document: dict[str, Any]) -> str:
    """Return the SVG for failover.json. It shows the game server whose region dies."""
    death = max(document["deaths"], key=lambda each: each["longest_wait_s"])
    root = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}"'
        f' font-family="Helvetica,Arial,sans-serif" font-size="14" fill="{INK}">'
    )
    background = _box(0, 0, WIDTH, HEIGHT, "#fff")
    return "\n".join([root, background, *_shapes(death, document["bucket_s"]), "</svg>\n"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m bench.failover_plot", description=__doc__)
    parser.add_argument("data", type=Path, help="failover.json, in the benchmark's --data-dir")
    parser.add_argument("out", type=Path, help="the SVG file to write")
    options = parser.parse_args()
    options.out.write_text(draw(json.loads(options.data.read_text())))
