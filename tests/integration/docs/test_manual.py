"""`make manual`: the strict build, and the served site in a real browser."""

import re
import socket
import subprocess
import sys
from urllib.parse import urldefrag, urljoin

import aiohttp
import click
import pytest
from bs4 import BeautifulSoup
from playwright.async_api import expect

from manual.__main__ import build
from tests.integration.fixtures.console_rig import CHROMIUM, running_browser
from tests.unit.documents import ROOT, pages
from tests.unit.test_docs_links import anchors

COMMAND = [sys.executable, "-m", "manual", "--port"]
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 360, "height": 740}
WAIT_MS = 60_000
PAGES = {path.relative_to(ROOT).with_suffix(".html").as_posix(): path for path in pages()}
# One of a query's first three results must start with one of these addresses.
RIGHT_RESULTS = {
    "cheater": (
        "docs/guides/moderation.html",
        "docs/guides/prizes.html#review-before-you-pay",
        "docs/guides/prizes.html#remove-a-cheater",
    ),
    "time zone": ("docs/guides/boards.html",),
    "timezone": ("docs/guides/boards.html",),
    "lost disk": ("docs/operations/runbook.html#recover-from-a-lost-disk",),
    "rank=True": ("client/README.html", "README.html#first-write-and-read"),
    "gossip.poke_s": ("docs/reference/configuration.html",),
    "window_closed": ("docs/reference/errors.html",),
}
# The theme clips what is too wide for the window, so the document's own width would not show it.
RIGHT_EDGE = """article => Math.max(
    document.documentElement.scrollWidth,
    article.getBoundingClientRect().left + article.scrollWidth,
)"""

needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")


@pytest.fixture(scope="module")
def site():
    """The address that the command prints once it has built the repository's pages."""
    with subprocess.Popen([*COMMAND, "0"], cwd=ROOT, stdout=subprocess.PIPE, text=True) as server:
        try:
            for line in server.stdout:
                if address := re.search(r"http://127\.0\.0\.1:\d+/", line):
                    yield address[0]
                    return
            pytest.fail("the build failed; see the captured standard error")
        finally:
            server.terminate()


@pytest.fixture
async def tab(site):
    """A browser tab. A script error, or a request that fails or leaves the site, fails the test."""
    problems = []

    async def block(route):
        problems.append(route.request.url)
        await route.abort()

    def check_status(response):
        if response.status >= 400:
            problems.append(response.url)

    async with running_browser() as browser:
        context = await browser.new_context()
        context.set_default_timeout(WAIT_MS)
        await context.route(re.compile(f"^(?!{re.escape(site)})"), block)
        context.on("response", check_status)
        tab = await context.new_page()
        tab.on("pageerror", problems.append)
        yield tab
    assert problems == []


@needs_chromium
@pytest.mark.parametrize("viewport", [DESKTOP, PHONE], ids=["desktop", "phone"])
async def test_search_offers_the_right_page_among_the_first_three(site, tab, viewport):
    await tab.set_viewport_size(viewport)
    for query, right_results in RIGHT_RESULTS.items():
        await tab.goto(f"{site}docs/guides/profiles.html")
        place = "article" if viewport is PHONE else ".sidebar-drawer"
        await tab.locator(place).get_by_role("button", name="search").click()
        await tab.locator("dialog input").fill(query)
        results = tab.locator("dialog .pf-result")
        links = [results.nth(number).get_by_role("link") for number in range(3)]
        offered = [(await link.get_attribute("href")).removeprefix("/") for link in links]
        matches = [address for address in offered if address.startswith(right_results)]
        assert matches, f"{query}: {offered}"

        await links[offered.index(matches[0])].click()
        await tab.wait_for_url(site + matches[0])
        await expect(tab.locator("section:target")).to_be_in_viewport(timeout=WAIT_MS)


@needs_chromium
@pytest.mark.timeout(600)  # it loads every page of the manual, each within WAIT_MS
async def test_no_page_is_wider_than_a_phone(site, tab):
    await tab.set_viewport_size(PHONE)
    too_wide = []
    for name in PAGES:
        await tab.goto(site + name)
        if await tab.locator("article").evaluate(RIGHT_EDGE) > PHONE["width"]:
            too_wide.append(name)
    assert too_wide == []


async def test_pages_have_githubs_anchors_and_all_links_work(site):
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        links = set()
        for name, source in PAGES.items():
            async with session.get(site + name) as response:
                article = BeautifulSoup(await response.text(), "html.parser").article
            ids = {section["id"] for section in article.select("section")}
            assert ids >= anchors(source.read_text()), name
            links.update(urljoin(site + name, link["href"]) for link in article.select("a[href]"))

        assert f"{site}examples/go/main.go" in links
        for address in {urldefrag(link).url for link in links if link.startswith(site)}:
            async with session.head(address, allow_redirects=True) as response:
                # A browser would download a file of another type, instead of showing it.
                assert response.content_type in {"text/html", "text/plain", "application/json"}


async def test_sidebar_lists_every_page_once(site):
    async with aiohttp.ClientSession() as session, session.get(site) as response:
        home = BeautifulSoup(await response.text(), "html.parser")
    listed = [link["href"] for link in home.select(".sidebar-tree a")]
    assert sorted([*listed, "README.html"]) == sorted(PAGES)


def test_port_in_use_is_reported():
    with socket.create_server(("127.0.0.1", 0)) as other_server:
        port = other_server.getsockname()[1]
        command = [*COMMAND, str(port)]
        run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (run.returncode, run.stdout) == (1, "")
    assert f"port {port}: it is already in use" in run.stderr


@pytest.mark.parametrize(
    ("name", "text", "culprit"),
    [
        ("docs/guide.md", "[link](nowhere.md)", "nowhere.md"),
        ("docs/guide.md", "[link](../nowhere.py)", "nowhere.py"),
        ("docs/guide.md", "[link](README.md#nowhere)", "#nowhere"),
        ("docs/guide.md", "[link](#nowhere)", "#nowhere"),
        ("docs/unlisted.md", "The index does not link this page.", "unlisted.md"),
    ],
)
def test_build_fails_and_names_the_mistake(tmp_path, capsys, name, text, culprit):
    repository = tmp_path / "repository"
    (repository / "docs").mkdir(parents=True)
    (repository / "README.md").write_text("# Home\n")
    (repository / "docs/README.md").write_text("# Index\n\n## Start\n\n| [Guide](guide.md) |\n")
    (repository / "docs/guide.md").write_text("# Guide\n")
    (repository / name).write_text(f"# Title\n\n{text}\n")
    with pytest.raises(click.ClickException):
        build(repository, tmp_path / "site")
    (warning,) = capsys.readouterr().err.splitlines()
    assert culprit in warning
