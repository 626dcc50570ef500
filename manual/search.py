"""Indexes the site with Pagefind.

Each section is a record of its own, so that a result leads to the right place in a long page, and
the words of a query must occur near each other.
"""

from __future__ import annotations

import subprocess
import sys
from html import escape
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.builders.html import StandaloneHTMLBuilder

# Pages whose names start like this mention most terms, but are rarely what a reader looks for.
# All other pages have the weight 1.
WEIGHTS = {
    "CHANGELOG": 0.2,
    "CONTRIBUTING": 0.4,
    "agent/": 0.3,
    "bench/": 0.3,
    "docs/README": 0.3,
    "docs/internals/": 0.3,
    "docs/operations/upgrade": 0.5,
    "docs/reference/": 0.6,
    "tests/": 0.3,
}
# A word counts this many times in a heading, and in a name that a row of a table defines.
HEADING_WEIGHT = 7
DEFINITION_WEIGHT = 7
RECORD = """<html lang="en"><body>
<a data-pagefind-meta="url[href]" href="{url}"></a>
<p data-pagefind-meta="title" data-pagefind-ignore>{label}</p>
<p data-pagefind-weight="{heading_weight}">{heading}</p>
<p data-pagefind-weight="{weight}">{text}</p>
</body></html>"""


def _records_folder(app: Sphinx) -> Path:
    return Path(app.doctreedir, "records")


def _is_definition(node: nodes.Node) -> bool:
    """Whether the node is the first cell of a row, and holds only a name, such as an error code."""
    if not isinstance(node, nodes.entry) or node is not node.parent[0]:
        return False
    return any(code.astext() == node.astext() for code in node.findall(nodes.literal))


def _searchable_html(node: nodes.Node, weight: float) -> str:
    if isinstance(node, nodes.section | nodes.raw | nodes.compound):
        return ""  # subsections, HTML comments and the navigation
    if _is_definition(node):
        name = escape(node.astext())
        return f'<b data-pagefind-weight="{DEFINITION_WEIGHT * weight}">{name}</b>'
    if isinstance(node, nodes.TextElement):
        return escape(node.astext())
    return " ".join(_searchable_html(child, weight) for child in node.children)


def write_records(app: Sphinx, document: nodes.document, page: str) -> None:
    """Write a small HTML file for each section of a page, without its subsections."""
    folder = _records_folder(app) / page
    folder.mkdir(parents=True, exist_ok=True)
    weight = next((weight for prefix, weight in WEIGHTS.items() if page.startswith(prefix)), 1)
    page_title = app.env.titles[page].astext()
    for number, section in enumerate(document.findall(nodes.section)):
        title, *blocks = section.children
        heading = title.astext()
        record = RECORD.format(
            url=f"/{page}.html#{section['slug']}",
            label=escape(f"{page_title}: {heading}" if number else page_title),
            heading=escape(heading),
            heading_weight=HEADING_WEIGHT * weight,
            text=" ".join(_searchable_html(block, weight) for block in blocks),
            weight=weight,
        )
        (folder / f"{number}.html").write_text(record, encoding="utf-8")


def index_records(app: Sphinx, error: Exception | None) -> None:
    """Write the index and Pagefind's scripts to the site's folder `pagefind`."""
    if error is None:
        folders = [f"--site={_records_folder(app)}", f"--output-path={app.outdir / 'pagefind'}"]
        # Without these characters, a search for rank=True would be one for "rank".
        options = ["--silent", "--include-characters", "_="]
        subprocess.run([sys.executable, "-m", "pagefind", *options, *folders], check=True)


def disable_sphinx_search(app: Sphinx) -> None:
    """Skip Sphinx's own index and search page."""
    assert isinstance(app.builder, StandaloneHTMLBuilder)
    app.builder.search = False


def setup(app: Sphinx) -> None:
    """Register the extension."""
    app.connect("builder-inited", disable_sphinx_search)
    app.connect("doctree-resolved", write_records)
    app.connect("build-finished", index_records)
