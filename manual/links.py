"""Makes the links that work on GitHub work in the site, and warns about broken ones.

The site has the layout of the repository. So a link to a page only changes its suffix, and any
other linked file or folder is copied to the same path in the site.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from urllib.parse import unquote, urlsplit

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util import logging

logger = logging.getLogger(__name__)


def use_github_anchors(app: Sphinx, document: nodes.document) -> None:
    """Replace the IDs of docutils, which spells "player's" as "player-s" instead of "players"."""
    sections = list(document.findall(nodes.section))
    for section in sections:
        section["ids"] = [section["slug"]]
    app.env.metadata[app.env.docname]["anchors"] = {section["slug"] for section in sections}


def resolve_links(app: Sphinx, document: nodes.document, page: str) -> None:
    """Resolve the page's own links, and the images that it includes with an HTML tag."""
    for reference in document.findall(nodes.reference):
        if "refuri" in reference and not reference.get("internal"):
            reference["refuri"] = _resolve(app, page, reference["refuri"], reference)
    for html in document.findall(nodes.raw):
        for link in re.findall(r'<img [^>]*src="([^"]+)"', html.astext()):
            _resolve(app, page, link, html)


def _resolve(app: Sphinx, page: str, link: str, node: nodes.Element) -> str:
    url = urlsplit(link)
    if url.scheme:
        return link
    source = Path(app.env.doc2path(page))
    target = (source.parent / unquote(url.path)).resolve() if url.path else source
    if not target.exists() or not target.is_relative_to(app.srcdir):
        logger.warning("%s: no such file", link, location=node)
        return link
    target_page = app.env.path2doc(target)
    if target_page not in app.env.found_docs:
        _copy(target, Path(app.outdir, target.relative_to(app.srcdir)))
        return link
    if url.fragment and unquote(url.fragment) not in app.env.metadata[target_page]["anchors"]:
        logger.warning("%s: no such heading", link, location=node)
    return re.sub(r"\.md(?=#|$)", ".html", link)


def _copy(source: Path, destination: Path) -> None:
    if source.is_dir():
        ignore = shutil.ignore_patterns(".*", "__pycache__", "node_modules")
        shutil.copytree(source, destination, ignore=ignore, dirs_exist_ok=True)
    else:
        destination.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, destination)


def setup(app: Sphinx) -> None:
    """Register the extension."""
    # Sphinx collects each page's table of contents at the default priority of 500.
    app.connect("doctree-read", use_github_anchors, priority=400)
    app.connect("doctree-resolved", resolve_links)
