"""Whatever is removed from the previous release's public interface has an upgrade step."""

import pytest

from tests.compatibility import history, interface, removals
from tests.compatibility.agent_process import INTERFACE, ROOT, Agent
from tests.releases import PREVIOUS_VERSION


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    with Agent(tmp_path_factory.mktemp("interface"), "eu", history.TUESDAY) as agent:
        agent.start()
        return {
            *interface.source_tree(ROOT),
            *interface.http_api(agent.api.get("/openapi.json")),
            *interface.metrics(agent.metrics()),
        }


def test_every_removal_has_an_upgrade_step(current):
    removed = set(INTERFACE.read_text().splitlines()) - current
    changelog = (ROOT / "CHANGELOG.md").read_text()
    problems = removals.problems(removed, changelog, PREVIOUS_VERSION)
    assert not problems, "\n".join(problems)


REMOVED = ["http GET /v1/bans query after", "python tallyring.Client.bans(after) optional"]
COMMENT = "<!-- removes: http GET * query after; python tallyring.*(after)* -->"
STEPS = "### Upgrade steps\n\n"
STEP = f"- Pass `cursor`. {COMMENT}\n"


def problems_of(unreleased, released="", heading="Unreleased"):
    changelog = f"# Changelog\n\n## {heading}\n\n{unreleased}\n## 1.1.0\n\n{released}"
    return removals.problems(REMOVED, changelog, "1.1.0")


@pytest.mark.parametrize("heading", ["Unreleased", "1.2.0"])
@pytest.mark.parametrize(
    "steps",
    [
        STEP,
        f"- Take a backup.\n{STEP}- Restart.\n\n### Fixes\n",
        "- Pass\n  `cursor`.\n  <!-- removes: http GET * query\n  after;\n  python * -->\n",
        "- In URLs. <!-- removes: http * -->\n- In Python. <!-- removes: python * -->\n",
    ],
)
def test_steps_explain_removals(steps, heading):
    assert problems_of(STEPS + steps, heading=heading) == []


def test_removal_that_no_pattern_matches_fails():
    (problem,) = problems_of(f"{STEPS}- Pass `cursor`. <!-- removes: http * -->\n")
    assert problem.endswith(REMOVED[1])


def test_steps_of_the_previous_release_explain_nothing():
    assert len(problems_of("", released=STEPS + STEP)) == len(REMOVED)


@pytest.mark.parametrize("pattern", ["cli * --after", "HTTP *", ""])
def test_pattern_without_a_removal_fails(pattern):
    (problem,) = problems_of(STEPS + STEP.replace(" -->", f"; {pattern} -->"))
    assert problem == f"matches no removed line: {pattern}"


@pytest.mark.parametrize(
    "text",
    [
        f"{STEPS}- {COMMENT}\n",
        f"{STEPS}- Take a backup.\n\n{COMMENT}\n",
        f"{STEPS}- Pass {COMMENT} `cursor`.\n",
        f"{STEPS}- Take a backup.\n\n### Fixes\n\n{STEP}",
        STEP,
    ],
)
def test_comment_without_a_step_fails_and_explains_nothing(text):
    misplaced, *unexplained = problems_of(text)
    assert misplaced.startswith("not at the end of an upgrade step")
    assert len(unexplained) == len(REMOVED)
