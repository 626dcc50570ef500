"""The commands and values of the Kubernetes page."""

import yaml

from tests.releases import PREVIOUS_VERSION
from tests.unit.documents import fences, page, sections

TEXT = page("docs/operations/kubernetes.md")
SECTIONS = sections(TEXT, 2) | sections(TEXT, 3)
RELEASED_IMAGE = f"registry.example.com/tallyring:{PREVIOUS_VERSION}"


def blocks(heading, language="sh"):
    """The code blocks of a section, without those of its subsections."""
    text = SECTIONS[heading].partition("\n### ")[0]
    return [fence.body for fence in fences(text) if fence.info == language]


def values_of(heading):
    return yaml.safe_load(blocks(heading, "yaml")[0])


IMAGE = values_of("Install")["image"]
