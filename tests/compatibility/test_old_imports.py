"""A file that the previous release imported gives the same result, and old imports count once."""

import json
from datetime import date, timedelta

import pytest

from tests.compatibility.agent_process import ROOT, Agent, export_release, run_in, wait_for
from tests.compatibility.finals_history import MONDAY, noon
from tests.compatibility.rings import upgrade
from tests.releases import commit_of

EXPECTED = {"red": 9, "blue": 4}
ROWS = [{"member": member, "VALUE": str(value)} for member, value in EXPECTED.items()]
TEAMS = [row | {"members": [{"member": "ann", "VALUE": "9"}]} for row in ROWS]
SUMMARY = {"best": {"VALUE": "9"}, "worst": {"VALUE": "4"}}
# Each file with its options. VALUE is the column of scores or names.
FILES = [
    ["member,VALUE\nred,9\nblue,4\n"],
    ["\ufeffEach member and VALUE\r\n\r\nMember;VALUE;Note\r\nred;9;a b\r\nblue;4;\r\n"],
    ["id\tVALUE\nred\t9\nblue\t4\n", "--member-column", "id"],
    ["red, 9\nblue, 4\n", "--header", "member,VALUE"],
    ["\n".join(map(json.dumps, ROWS))],
    ["\n".join(map(json.dumps, TEAMS)), "--json-key", "."],
    [json.dumps(TEAMS), "--json-key", "."],
    [json.dumps({"data": TEAMS}), "--json-key", "data"],
    [json.dumps({"rows": ROWS, "summary": SUMMARY}), "--json-key", "rows"],
    [json.dumps({"rows": ROWS, "chart": [["member", "VALUE"], ["ann", "1"]]})],
    [json.dumps({"old": ROWS[:1], "new": ROWS}), "--json-key", "new"],
    [json.dumps({"member": "club", "VALUE": "1", "teams": ROWS}), "--json-key", "teams"],
    ['{"red": "9", "blue": "4"}'],
    ['{"users": {"red": {"VALUE": "9"}, "blue": {"VALUE": "4"}}}'],
    ["".join(json.dumps({"items": [row]}) for row in ROWS)],
]
SCRIPT = """
import json, sys
from click.testing import CliRunner
from cluster.cli import main

for command in json.loads(sys.argv[1]):
    print(CliRunner().invoke(main, command).exit_code)
"""


@pytest.fixture(scope="module", params=[1, 2])
def agent(request, tmp_path_factory):
    with Agent(tmp_path_factory.mktemp("eu"), "eu", noon(MONDAY), shards=request.param) as agent:
        agent.start()
        yield agent


def import_all(tree, agent, column, folder):
    """Import each file with members of its own. Returns the indexes of the accepted files."""
    board, commands = "today" if tree == ROOT else tree.name, []
    agent.api.send("PUT", f"/v1/boards/{board}", {"rule": "sum"})
    command = ["board", "import", board] if column == "score" else ["profile", "import"]
    for index, case in enumerate(FILES):
        text, *options = (each.replace("VALUE", column) for each in case)
        for member in EXPECTED:
            text = text.replace(member, f"{board}-{index}-{member}")
        file = folder / str(index)
        file.write_bytes(text.encode())
        commands.append([*command, str(file), *options, "--url", agent.api.url])
    codes = run_in(tree, SCRIPT, json.dumps(commands))
    accepted = {index for index, code in enumerate(codes) if code == 0}
    expected = {f"{board}-{i}-{member}": n for i in accepted for member, n in EXPECTED.items()}

    def stored():
        if column == "name":
            return {each: int(agent.api.get(f"/v1/profiles/{each}")["name"]) for each in expected}
        page = agent.api.get(f"/v1/boards/{board}/entries", limit=100)
        return {row["member"]: row["score"] for row in page["entries"]}

    wait_for(stored, expected)
    return accepted


@pytest.mark.parametrize("column", ["score", "name"])
def test_importable_files_stay_importable(agent, previous, column, tmp_path):
    for tree in (previous, ROOT):
        assert import_all(tree, agent, column, tmp_path) == {*range(len(FILES))}


def dated(*rows):
    return "date,member,score\n" + "".join(f"{row}\n" for row in rows)


TODAY = date.fromisoformat(MONDAY)
DAY_1, DAY_2, DAY_3 = (f"{TODAY - timedelta(days=age):%Y-%m-%d}" for age in (5, 3, 1))
NEW_YORK = ["--timezone", "America/New_York"]
MIDNIGHTS = dated(f"{DAY_1}T00:00Z,ann,5", f"{DAY_2}T00:00Z,bob,3")
TOTALS = dated(*(f"{day},{row}" for day in (DAY_1, DAY_2) for row in ("Total,8", "ann,5", "bob,3")))
# A file, its options in 0.10.0, and the option without which it is rejected today.
HISTORIES = {
    "rising": (
        dated(f"{DAY_1},ann,12", f"{DAY_2},ann,24", f"{DAY_3},ann,37"),
        NEW_YORK,
        ["--no-running-totals"],
    ),
    "local midnights": (MIDNIGHTS.replace("Z", ""), NEW_YORK, []),
    "one midnight": (
        dated(f"{DAY_1}T00:00Z,ann,5", f"{DAY_1}T00:00Z,bob,3"),
        [],
        ["--midnights", "times"],
    ),
    "week": (dated(f"{TODAY:%G-W%V},ann,5"), NEW_YORK, ["--period", "day"]),
    "chance": (
        dated(f"{DAY_1},cy,3", f"{DAY_1},ann,2", f"{DAY_1},bob,1"),
        [*NEW_YORK, "--total-row", "skip"],
        [],
    ),
    "midnights": (MIDNIGHTS, ["--midnights", "times"], []),
    "totals": (TOTALS, [*NEW_YORK, "--total-row", "skip"], []),
    "all": (TOTALS.replace("Total", "All"), NEW_YORK, ["--total-row", "keep"]),
    "repeats": (dated(*[f"{DAY_1},ann,5"] * 2), NEW_YORK, ["--sum-rows"]),
}


def past_importer(agent, folder, name):
    """Define a board without a longer window than days, so that nothing else reveals a repeat."""
    board, (text, options, _) = name.replace(" ", "-"), HISTORIES[name]
    window = {"name": "day", "zone": "America/New_York", "certify": False}
    agent.api.send("PUT", f"/v1/boards/{board}", {"rule": "sum", "windows": [window]})
    (file := folder / board).write_text(text)
    command = ["board", "import", board, str(file), "--past", *options, "--url", agent.api.url]

    def stored():
        days = (f"day:{TODAY - timedelta(days=age):%Y-%m-%d}" for age in range(7))
        pages = (agent.api.get(f"/v1/boards/{board}/scores", window=day) for day in days)
        return [{row["member"]: row["score"] for row in page["scores"]} for page in pages]

    return command, stored


@pytest.fixture
def old_agent(shards, tmp_path):
    tree = export_release(commit_of("0.10.0"), tmp_path)
    with Agent(tmp_path, "eu", noon(MONDAY), tree, shards=shards) as agent:
        agent.start()
        agent.set_clock(noon(MONDAY))
        yield agent


@pytest.mark.parametrize("shards", [1, 2])
def test_repeating_an_import_of_the_past_counts_once(old_agent, tmp_path):
    commands, readers = zip(
        *(past_importer(old_agent, tmp_path, name) for name in HISTORIES), strict=True
    )
    assert set(run_in(old_agent.tree, SCRIPT, json.dumps(commands))) == {0}
    before = [read() for read in readers]
    assert all(map(any, before))

    upgrade(old_agent, MONDAY)
    needed = [option for _, _, option in HISTORIES.values()]
    assert run_in(ROOT, SCRIPT, json.dumps(commands)) == [1 if option else 0 for option in needed]
    completed = [command + option for command, option in zip(commands, needed, strict=True)]
    assert set(run_in(ROOT, SCRIPT, json.dumps(completed))) == {0}
    as_dates = [*commands[[*HISTORIES].index("midnights")], *NEW_YORK, "--midnights", "dates"]
    assert run_in(ROOT, SCRIPT, json.dumps([as_dates])) == [1]
    assert [read() for read in readers] == before

    undoing = [[*command, "--undo"] for command in completed]
    assert set(run_in(ROOT, SCRIPT, json.dumps(undoing))) == {0}
    assert not any(day for read in readers for day in read())
    assert run_in(ROOT, SCRIPT, json.dumps([as_dates])) == [0]
