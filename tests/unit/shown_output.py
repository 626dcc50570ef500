"""Compares a command's output in the manual with its real output."""

from __future__ import annotations

import re

# What varies between runs, in the order in which it is replaced.
_MASKS = [
    ("TIME", r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?Z?)?|\b\d\d:\d\d:\d\d\b"),
    ("PATH", r"(?<![\w/])/(?:tmp|var)/[\w./-]*\w"),
    ("PORT", r"(?:(?<=127\.0\.0\.1:)|(?<=\.example\.com:)|(?<=\bport ))\d+"),
    ("VERSION", r"(?<![\d.])\d+\.\d+\.\d+(?:\.dev\d+)?(?!\.?\d)"),
    ("SIZE", r"\b\d[\d,.]* (?:bytes?|[kKMGT]i?B)\b"),
    ("DURATION", r"\b\d[\d,.]* (?:ms|s|min|h|(?:second|minute|hour|day)s?)\b"),
    ("ID", r"\b(?:(?=\d*[a-f])[0-9a-f]{8,}|\d{12,})\b"),
]


def _masked(output: str) -> list[str]:
    lines, bytes_end = [], None
    for original in output.strip("\n").splitlines():
        line = original
        # A table's right-aligned column `bytes` has sizes without a unit.
        if header := re.search(r"  bytes(?=  |$)", line):
            bytes_end = header.end()
        elif not line.strip():
            bytes_end = None
        elif bytes_end:
            line = re.sub(r"\d[\d,]*$", "SIZE", line[:bytes_end]) + line[bytes_end:]
        for name, pattern in _MASKS:
            line = re.sub(pattern, name, line)
        lines.append(re.sub(r"(?<=\S) +", " ", line).rstrip())
    return lines


def assert_shown(shown: str, real: str) -> None:
    """Fail unless the lines are equal, apart from what varies and the padding of columns."""
    pairs = zip([*_masked(shown), None], [*_masked(real), None], strict=False)
    for number, (expected, actual) in enumerate(pairs, 1):
        assert expected == actual, (
            f"line {number} is {actual!r}, but the page shows {expected!r}. Real output:\n{real}"
        )
