"""Derives the sidebar from the index, docs/README.md, so that no second list can drift."""

from __future__ import annotations

import posixpath
import re
from pathlib import Path

from sphinx.application import Sphinx

INDEX = "docs/README"


def group_pages(index_text: str, pages: set[str]) -> dict[str, list[str]]:
    """Group pages by the heading of the first table in the index that links them."""
    groups: dict[str, list[str]] = {}
    remaining = set(pages)
    for section in index_text.split("\n## ")[1:]:
        heading, *lines = section.splitlines()
        table = "\n".join(line for line in lines if line.startswith("|"))
        groups[heading] = []
        for link in re.findall(r"\]\(([^)#]+)\.md[)#]", table):
            page = posixpath.normpath(f"docs/{link}")
            if page in remaining:
                remaining.remove(page)
                groups[heading].append(page)
    # A page in docs/ must be in the index. Sphinx warns about one that is in no group.
    groups["Source folders"] = sorted(page for page in remaining if not page.startswith("docs/"))
    return groups


def append_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Append the groups to the home page as hidden tables of contents, which fill the sidebar."""
    if page != app.config.root_doc:
        return
    index_text = Path(app.env.doc2path(INDEX)).read_text(encoding="utf-8")
    groups = {"": [INDEX]} | group_pages(index_text, app.env.found_docs - {page, INDEX})
    for heading, pages in groups.items():
        caption = [f":caption: {heading}"] if heading else []
        source[0] += "\n".join(["", "```{toctree}", ":hidden:", *caption, "", *pages, "```", ""])


def setup(app: Sphinx) -> None:
    """Register the extension."""
    app.connect("source-read", append_navigation)
