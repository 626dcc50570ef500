"""Each guide's first example runs when pasted into the README's terminal, beside `make try`."""

import re
import shlex
import signal

import pytest
from tallyring import Client

from tests.integration.commands.test_try import WAIT_S, Terminal, pytestmark  # noqa: F401
from tests.integration.fixtures.clean_shell import checkout_in, paste
from tests.unit.documents import ROOT, fences, page, sections

# These begin with something that the sample game does not have, and have tests of their own.
NEEDS = {
    "console": "a browser",
    "generated-clients": "Go and Java",
    "testing": "a new environment",
}
GUIDES = sorted({path.stem for path in ROOT.glob("docs/guides/*.md")} - NEEDS.keys())


@pytest.fixture(scope="module")
def sample_game(tmp_path_factory):
    """The URL of a region, and a function that pastes a block with this game's addresses."""
    folder = checkout_in(tmp_path_factory.mktemp("guides"))
    setup = fences(sections(page("README.md"), 2)["First write and read"])[0].body
    with Terminal(folder, "--no-browser", "--keep", folder / "game") as terminal:
        banner = terminal.until("Ctrl-C stops both regions")
        eu, us = dict.fromkeys(re.findall(r"http://[\w.:]+", banner))
        port = (folder / "game/eu/data/valkey.port").read_text().strip()
        addresses = {
            "http://127.0.0.1:7401": eu,
            "http://127.0.0.1:7402": us,
            "redis://127.0.0.1:6379": f"redis://127.0.0.1:{port}",
        }

        def run(language, source):
            script = setup + (source if language == "sh" else f"python -c {shlex.quote(source)}")
            pattern = "|".join(map(re.escape, addresses))
            return paste(re.sub(pattern, lambda match: addresses[match[0]], script), folder)

        yield eu, run
        terminal.process.send_signal(signal.SIGTERM)
        terminal.process.wait(WAIT_S)
    terminal.temporary.rmdir()


@pytest.fixture
def run(sample_game):
    """Retires a guide's boards afterwards, so that the next guide cannot depend on them."""
    url, run = sample_game
    with Client(url, timeout_s=60) as game:

        def boards():
            return {each["board"] for each in game.request("GET", "/v1/boards")["boards"]}

        samples = boards()
        yield run
        for board in boards() - samples:
            game.request("DELETE", f"/v1/boards/{board}")


def test_counters_guide_prints_what_it_shows(run):
    blocks = fences(page("docs/guides/counters-and-likes.md"))
    python, sh, text = (
        "".join(block.body for block in blocks if block.info == info)
        for info in ("python", "sh", "text")
    )
    assert run("python", python) + run("sh", sh) == text


def first_example(guide, heading=None):
    text = page(f"docs/guides/{guide}.md")
    blocks = fences(sections(text, 2)[heading] if heading else text)
    return next(block for block in blocks if block.info in ("sh", "python"))


@pytest.mark.parametrize("guide", GUIDES)
def test_first_example_runs(run, guide):
    run(*first_example(guide))


def test_first_example_of_clans_runs(run):
    run(*first_example("groups", "Rank clans against each other"))


def test_first_example_of_a_review_runs(run):
    run(*first_example("leaderboard-screen"))  # as the guide's introduction says
    run(*first_example("prizes", "Review before you pay"))
