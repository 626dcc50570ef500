"""Links, anchors and file names in the documentation lead to real files."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from tests.unit.documents import ROOT, page, pages, prose, sections, ticked

Problems = Iterator[str]
_LINK = re.compile(r"\[[^]]*\]\(([^)\s]+)\)")
_PATH = re.compile(r"(?:agent|bench|cluster|docs|tests)/[\w./*-]*\w/?|\w[\w-]*\.(?:py|lua|md|toml)")
# Files that a user makes, or that an agent does.
NOT_OURS = frozenset({"ap.toml", "eu.toml", "us.toml", "tokens.toml", "agent.toml"})


def anchors(text: str) -> set[str]:
    headings = re.findall(r"^#+ (.*)", prose(text), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links(text: str, folder: Path) -> Problems:
    for link in _LINK.findall(prose(text)):
        name, _, anchor = link.partition("#")
        if "://" in link:
            continue
        if not (folder / name).exists():
            yield f"{link}: no such file"
        elif anchor and anchor not in anchors((folder / name).read_text() if name else text):
            yield f"{link}: no such heading"


def missing_files(text: str, folder: Path) -> Problems:
    """Paths in backticks, and pages named in the text, are there: from here, or from the root."""
    named = [name for name in ticked(prose(text)) if _PATH.fullmatch(name)]
    named += re.findall(r"docs/[\w/-]+\.md", text)
    for name in named:
        if name not in NOT_OURS and not any((ROOT / base / name).exists() for base in (folder, "")):
            yield f"there is no {name}"


@pytest.mark.parametrize("path", pages(), ids=lambda path: str(path.relative_to(ROOT)))
def test_links_and_files_are_there(path: Path) -> None:
    text = path.read_text()
    assert [*broken_links(text, path.parent), *missing_files(text, path.parent)] == []


@pytest.mark.parametrize("package", ["", "_batching", "_host", "_http", "_outbox"])
def test_overview_of_the_client_names_real_files(package: str) -> None:
    folder = ROOT / "client/tallyring" / package
    overview = ast.get_docstring(ast.parse((folder / "__init__.py").read_text())) or ""
    names = re.findall(r"[\w/]+\.py\b", overview)
    assert names, "name the file to read first"
    assert [name for name in names if not (folder / name).is_file()] == []


@pytest.mark.parametrize(
    "path", sorted(ROOT.glob("agent/*/__init__.py")), ids=lambda path: path.parent.name
)
def test_package_has_a_short_overview_that_names_real_files(path: Path) -> None:
    overview = ast.get_docstring(ast.parse(path.read_text())) or ""
    assert 1 < len(overview.splitlines()) <= 25
    names = re.findall(r"[\w/]+\.(?:py|lua|md)\b|\bagent/[\w/]+", overview)
    assert any((path.parent / name).is_file() for name in names), "name the file to read first"
    for name in names:
        assert (path.parent / name).exists() or (ROOT / name).exists(), name
    assert f"(../../{path.relative_to(ROOT)})" in page("docs/internals/architecture.md")


def test_pages_that_the_product_names_exist() -> None:
    """Messages, help texts, deployment files and comments refer to pages by their path."""
    suffixes = {".py", ".lua", ".js", ".ts", ".sh", ".toml", ".yaml", ".yml", ".service"}
    links = {
        link
        for folder in ("agent", "cluster", "client/tallyring", "client/typescript/src", "deploy")
        for path in (ROOT / folder).rglob("*")
        if path.suffix in suffixes
        for link in re.findall(r"docs/[\w/-]+\.md(?:#[\w-]+)?", path.read_text())
    }
    assert "docs/operations/security.md#tls" in links
    assert list(broken_links(" ".join(f"[]({link})" for link in sorted(links)), ROOT)) == []


def test_index_links_to_every_page() -> None:
    docs = ROOT / "docs"
    linked = {docs / link for link in _LINK.findall((docs / "README.md").read_text())}
    assert set(docs.rglob("*.md")) - linked == {docs / "README.md"}


def test_first_game_is_short_and_each_page_leads_to_the_next() -> None:
    steps = sections(page("docs/README.md"), 2)["Your first game"]
    paths = [ROOT / "docs" / link for link in _LINK.findall(steps)]
    for path, following in pairwise(paths):
        last_paragraph = path.read_text().rpartition("\n\n")[2]
        assert following in {(path.parent / to).resolve() for to in _LINK.findall(last_paragraph)}
    readme_words = len(page("README.md").split())
    assert readme_words <= 800
    assert readme_words + sum(len(path.read_text().split()) for path in paths) <= 10_000


def test_a_broken_link_is_noticed() -> None:
    assert list(broken_links("see [there](README.md#nowhere)", ROOT)) != []
    assert list(broken_links("see [there](docs/nowhere.md#x)", ROOT)) != []
    assert list(missing_files("see `agent/nowhere.py`", ROOT)) != []
    assert list(missing_files("see docs/nowhere.md", ROOT)) != []
