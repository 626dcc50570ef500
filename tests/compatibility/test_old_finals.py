"""Old final standings stay as they were, and the previous release verifies new ones."""

import json
import lzma
import re
import subprocess
import sys
from collections import Counter, defaultdict
from typing import NamedTuple

import pytest
from click.testing import CliRunner

from cluster.cli import main
from tests.compatibility import finals_history as history
from tests.compatibility.agent_process import (
    FINALS,
    ROOT,
    Agent,
    export_release,
    run_in,
    unpack,
    wait_for,
    without_new_fields,
)
from tests.compatibility.finals_history import BOARDS, FRIDAY, MONDAY, NAMES, THURSDAY, noon
from tests.compatibility.record_finals import FIRST_RELEASE
from tests.unit.documents import fences

RELEASES = sorted(path.name for path in FINALS.iterdir())
SOURCES = sorted(
    path for name in ("*.tar.xz", "*.backup", "*.backup.0") for path in FINALS.glob(f"*/{name}")
)


class Upgraded(NamedTuple):
    """The current code on a recorded folder or backup, and what `record_finals` stored with it."""

    agent: Agent
    is_restored: bool
    feed_pages: list
    responses: dict

    @property
    def recorded(self):
        """The responses of the newest release that opened it."""
        return [*self.responses.values()][-1]


def wait_until_served(agent, urls):
    for url in urls:
        wait_for(lambda url=url: agent.fetch(url)[0], 200)


@pytest.fixture(scope="module", params=SOURCES, ids=lambda path: f"{path.parent.name}-{path.name}")
def upgraded(request, tmp_path_factory):
    source = request.param
    scenario, is_restored = source.name.partition(".")[0], ".backup" in source.name
    recorded = json.loads(lzma.decompress(source.with_name(f"{scenario}.json.xz").read_bytes()))
    folder = tmp_path_factory.mktemp(scenario)
    with Agent(folder, "eu", noon(THURSDAY), shards=recorded["shards"]) as agent:
        if is_restored:
            backup = source.with_name(f"{scenario}.backup")
            result = CliRunner().invoke(main, f"restore {backup} --config {agent.config}")
            assert result.exit_code == 0, result.output
        else:
            unpack(source, agent.data_dir)
        agent.start()
        agent.set_clock(noon(THURSDAY))
        upgraded = Upgraded(agent, is_restored, recorded["feed_pages"], recorded["responses"])
        wait_until_served(agent, upgraded.recorded["pages"])
        yield upgraded


def assert_same_documents(agent, recorded):
    for url, expected in recorded.items():
        served = history.read(agent, url)
        if isinstance(expected, str) or isinstance(served, str):
            assert served == expected, url
            continue
        assert without_new_fields(served, expected) == expected, url
        rows = zip(*(each.get("entries", [each]) for each in (served, expected)), strict=True)
        assert all(new.get("rank_uncertain") == old.get("rank_uncertain") for new, old in rows), url


def read_feed(agent, cursor, limit=4):
    """The items that follow a cursor, and the cursor after them."""
    items = []
    while True:
        page = agent.api.get("/v1/finals", cursor=cursor, limit=limit)
        items, cursor = items + page["finals"], page["next"]
        if len(page["finals"]) < limit:
            return items, cursor


def ids(items):
    return [item["id"] for item in items]


def test_pages_are_unchanged(upgraded):
    pages = upgraded.recorded["pages"]
    for url, page in pages.items():  # late changes are counted in the background
        wait_for(lambda url=url: history.read(upgraded.agent, url)["late"], page["late"])
    assert_same_documents(upgraded.agent, pages)


def test_lookups_are_unchanged(upgraded):
    """Every fifth lookup covers each list and each name."""
    lookups = list(upgraded.recorded["lookups"].items())
    assert_same_documents(upgraded.agent, dict(lookups[::5]))


def test_exports_are_unchanged(upgraded):
    for url, lines in upgraded.recorded["exports"].items():
        assert history.read(upgraded.agent, url) == lines, url


def rows_by_window(responses):
    """The members and scores in the pages or exports of all shards, which may be in any of them."""
    windows = defaultdict(Counter)
    for url, response in responses.items():
        if isinstance(response, str):  # the error code for an empty shard
            continue
        rows = map(json.loads, response[1:-1]) if "jsonl" in url else response["entries"]
        windows[re.sub(r"shard=\d+", "", url)].update(
            (row["member"] or row["member_digest"], row["score"]) for row in rows
        )
    return windows


@pytest.mark.parametrize("kind", ["shard_pages", "shard_exports"])
def test_reading_every_shard_yields_each_row_once(upgraded, kind):
    recorded = upgraded.recorded[kind]
    served = {url: history.read(upgraded.agent, url) for url in recorded}
    assert not any(isinstance(response, str) for response in served.values())
    assert rows_by_window(served) == rows_by_window(recorded)


def test_hashes_are_those_of_the_certifying_release(upgraded):
    for release, responses in upgraded.responses.items():
        for url, expected in responses["pages"].items():
            page = history.read(upgraded.agent, url)
            assert page["certificate"]["hash"] == expected["certificate"]["hash"], (release, url)


def test_ranks_are_right_or_marked_uncertain(upgraded):
    """4d0c380 lost the positions of erased rows, and its own pages listed them last in a tie."""
    ranking = sorted(NAMES, key=lambda name: (history.SCORES[name], name), reverse=True)
    rows = upgraded.agent.api.get(history.final("points", MONDAY))["entries"]
    erased = {*history.ERASED_BEFORE_SPLIT, *history.ERASED_LAST}
    assert {row["member"] for row in rows} == {None, *NAMES} - erased
    for row in rows:
        if row.get("rank_uncertain"):
            assert FIRST_RELEASE in upgraded.responses
        elif row["member"]:
            assert row["rank"] == ranking.index(row["member"]) + 1


def test_feed_keeps_its_items_and_old_cursors_continue(upgraded):
    agent = upgraded.agent
    expected = {item["id"]: item for item in upgraded.recorded["feed"]}
    wait_for(lambda: sorted(ids(read_feed(agent, None)[0])), sorted(expected))
    items, _ = read_feed(agent, None)
    assert without_new_fields({item["id"]: item for item in items}, expected) == expected
    for page in upgraded.feed_pages:
        unread = expected.keys() - set(ids(page["finals"]))
        assert unread
        following = ids(read_feed(agent, page["next"])[0])
        if upgraded.is_restored:  # a cursor may repeat items after a restore
            assert set(following) >= unread
        else:
            assert sorted(following) == sorted(unread)


@pytest.mark.parametrize("release", [name for name in RELEASES if name != FIRST_RELEASE])
def test_long_list_is_unchanged(release, tmp_path):
    """Its rows are stored in several chunks, unlike those of any recorded list."""
    page = history.final("points", MONDAY)
    urls = [f"{page}?format=jsonl", f"{page}?offset=1990&limit=20", f"{page}/m7"]
    with Agent(tmp_path, "eu", noon(MONDAY), export_release(release, tmp_path), shards=2) as old:
        old.start()
        old.set_clock(noon(MONDAY))
        old.api.send("PUT", "/v1/boards/points", BOARDS["points"])
        for start in range(0, 2_500, 500):
            numbers = range(start, start + 500)
            old.write("points", *({"member": f"m{n}", "add": n % 3 + 1} for n in numbers))
        old.set_clock(noon(FRIDAY))
        wait_until_served(old, urls)
        history.erase(old, ["m1200", "m1203", "m999"])
        export, *documents = (history.read(old, url) for url in urls)
    assert len(export) == 2_502
    with Agent(tmp_path, "eu", noon(FRIDAY), shards=2) as agent:
        agent.start()
        wait_until_served(agent, urls)
        assert history.read(agent, urls[0]) == export
        assert_same_documents(agent, dict(zip(urls[1:], documents, strict=True)))


def assert_manual_accepts(tree, file):
    blocks = (b for path in tree.glob("docs/**/*final*.md") for b in fences(path.read_text()))
    (script,) = (block.body for block in blocks if "import msgpack" in block.body)
    output = subprocess.check_output([sys.executable, "-c", script, file], text=True)
    assert output.strip() == "True", (tree.name, file.name)


def assert_cli_accepts(tree, files):
    """Runs a release's `final verify` on each file, in one process."""
    script = (
        "import sys, cluster.cli as cli\n"
        "assert cli.__file__.startswith(sys.argv[1])\n"
        "for file in sys.argv[2:]:\n"
        "    assert not cli.main(['final', 'verify', file, '--json'], standalone_mode=False)"
    )
    command = [sys.executable, "-c", script, tree, *files]
    run = subprocess.run(command, cwd=tree, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    headers = [json.loads(file.read_text().splitlines()[0]) for file in files]
    verified = [json.loads(line) for line in run.stdout.splitlines()]
    assert [each["hash"] for each in verified] == [each["hash"] for each in headers]


@pytest.mark.parametrize("shards", [1, 2])
def test_previous_verifiers_accept_new_exports(previous, shards, tmp_path):
    boards = {name: BOARDS[name] for name in ("points", "laps", "shared", "one-sided", "revised")}
    boards["rewards"] = history.BOARDS_SINCE_3387E5B["rewards"]
    boards["shrunk"] = boards["rewards"]
    files = {board: tmp_path / f"{board}.jsonl" for board in boards}
    with Agent(tmp_path, "eu", noon(MONDAY), shards=shards) as agent:
        agent.start()
        agent.set_clock(noon(MONDAY))
        for board, definition in boards.items():
            agent.api.send("PUT", f"/v1/boards/{board}", definition)
        for board in ("points", "shared", "revised", "shrunk"):
            history.play(agent, board, NAMES)
        history.play(agent, "one-sided", history.SECOND_SHARD)
        for place, (name, score) in enumerate(history.SCORES.items()):
            agent.write("laps", {"member": name, "score": score + 0.25})
            team = "ab"[place % 3 == 0]
            agent.write("rewards", {"member": name, "add": score, "groups": {"team": team}})
        agent.set_clock(noon(FRIDAY))
        wait_until_served(agent, (history.final(board, MONDAY) for board in boards))
        history.certify(agent, "revised", MONDAY, 1, revise=True)
        agent.api.send("PUT", f"/v1/bans/{history.BANNED_AFTER}", {"reason": "bot"})
        history.certify(agent, "shrunk", MONDAY, 1, revise=True)
        history.erase(agent, history.ERASED_LAST)
        for board, file in files.items():
            status, export = agent.fetch(f"{history.final(board, MONDAY)}?format=jsonl")
            assert (status, b'"member":null' in export) == (200, True)
            file.write_bytes(export)

    assert "band_total" in files["shrunk"].read_text()
    for tree in (previous, ROOT):
        assert_cli_accepts(tree, [*files.values()])
        for file in files.values():
            assert_manual_accepts(tree, file)


def test_export_format_1_has_the_fields_of_the_previous_release(previous):
    """A new field needs a new format name, because a verifier reports it as a change."""
    script = (
        "import json, msgspec, agent.finals.export_lines as e\n"
        "_, types = msgspec.json.schema_components([e.HeaderLine, e.RowLine, e.EndLine])\n"
        "print(json.dumps(sorted([*each['properties']] for each in types.values())))"
    )
    assert run_in(ROOT, script) == run_in(previous, script)
