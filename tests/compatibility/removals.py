"""Checks removals from the public interface against the changelog's upgrade steps.

A step is a list item under "### Upgrade steps". It ends with the lines of interface.txt that it
removes, as `fnmatch` patterns:

    - Pass `cursor` instead of `after`. <!-- removes: http GET * query after; cli * --after* -->
"""

import re
from collections.abc import Collection
from fnmatch import fnmatchcase

COMMENT = re.compile(r"<!--\s*removes:(.*?)-->", re.DOTALL)
STEPS_SECTION = re.compile(r"^### Upgrade steps\n(.*?)(?=^#{2,3} |\Z)", re.DOTALL | re.MULTILINE)
LIST_ITEM = re.compile(r"^- (.*(?:\n+ +.*)*)", re.MULTILINE)  # with its indented lines


def problems(removed: Collection[str], changelog: str, previous_version: str) -> list[str]:
    """Describe each removal without a step, and each comment that is misplaced or unused.

    Only the text above the previous release's heading counts. Its own heading is "Unreleased", or
    the new version in the commit that is released.
    """
    unreleased, heading, _ = changelog.partition(f"\n## {previous_version}\n")
    assert heading, f"the changelog has no section for {previous_version}"
    misplaced = COMMENT.findall(unreleased)
    patterns = []
    for item in LIST_ITEM.findall("\n".join(STEPS_SECTION.findall(unreleased))):
        comment = COMMENT.search(item)
        if comment and item[: comment.start()].strip() and not item[comment.end() :].strip():
            misplaced.remove(comment[1])
            patterns += [" ".join(pattern.split()) for pattern in comment[1].split(";")]

    messages = [f"not at the end of an upgrade step: {text.strip()}" for text in misplaced]
    unexplained = set(removed)
    for pattern in patterns:
        matches = {line for line in removed if fnmatchcase(line, pattern)}
        if not matches:
            messages.append(f"matches no removed line: {pattern}")
        unexplained -= matches
    return messages + [f"removed without an upgrade step: {line}" for line in sorted(unexplained)]
