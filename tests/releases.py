"""The released builds, from the table "Released commits" in the changelog."""

import re
from pathlib import Path

_CHANGELOG = Path(__file__).parents[1] / "CHANGELOG.md"
_TABLE = _CHANGELOG.read_text().partition("\n## Released commits\n")[2]

VERSIONS: dict[str, str] = {
    commit: version
    for version, row in reversed(re.findall(r"(?m)^\| (\d+\.\d+\.\d+) \|(.*)", _TABLE))
    for commit in re.findall(r"`([0-9a-f]{7,40})`", row)
}
"""The version of each commit, oldest first. Some versions have two builds."""

PREVIOUS_COMMIT, PREVIOUS_VERSION = [*VERSIONS.items()][-1]


def commit_of(version: str) -> str:
    """The first build of a version."""
    return next(commit for commit, each in VERSIONS.items() if each == version)
