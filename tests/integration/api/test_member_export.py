"""A member's export has everything that an erasure removes, and nothing of other members."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from agent.boards.erasures import names_in
from agent.crdt import space as spaces
from agent.crdt.idempotency_record import compensation
from agent.crdt.slot import Kind, slot_of_key, slot_of_replica
from agent.entry import time_ms
from agent.limits import INT64_MAX, TIME_MS_MAX
from agent.service.member_export import cells, final_rows, mentions, pages
from agent.store.manual_clock import ManualClock
from tests.integration.fixtures.api_rig import merge, row_of, running_api
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

ANN, GUEST, FAN = "ann-4711", "guest-0815", "fan-1234"
NOON, NEXT_NOON = "2040-01-01T12:00:00.000Z", "2040-01-02T12:00:00.000Z"
DAY, NEXT_DAY = "day:2040-01-01", "day:2040-01-02"
LEAGUE = {"name": "league", "size": 2, "tiers": [{"name": "low", "promote": 1}, {"name": "high"}]}
BOARDS = {
    "xp": {
        "rule": "sum",
        "windows": [{"name": "day"}],
        "key_retention": "3d",
        "bands": [{"name": "winner", "top": 1}],
        "groups": [{"name": "clan"}, LEAGUE],
    },
    "gold": {"rule": "sum", "decimals": 1},
    "laps": {"rule": "best", "order": "low"},
    "mood": {"rule": "latest", "groups": [{"name": "clan"}]},
    "runs": {"rule": "sum", "results": "keep", "windows": [{"name": "year"}]},
    "recent": {"rule": "sum", "windows": [{"name": "day"}, {"name": "last:3d"}]},
    "fans": {"rule": "distinct", "members": "players"},
    "posts": {"rule": "distinct", "members": "items", "windows": [{"name": "last:3d"}]},
    "visits": {"rule": "unique", "members": "players"},
    "hot": {"rule": "trend", "members": "players"},
}

# The section of the export that shows each kind of a member's cells.
SECTION_BY_KIND = {
    Kind.UP: "scores",
    Kind.DOWN: "scores",
    Kind.BEST: "scores",
    Kind.LATEST: "scores",
    Kind.SINCE_CORRECTION: "scores",
    Kind.COMPENSATION: "scores",
    Kind.HLL: "scores",
    Kind.FLAG: "scores",
    Kind.UNLIKE: "scores",
    Kind.SLIDING: "merges",
    Kind.TRANSFER: "merges",
    Kind.RESULT: "results",
    Kind.RETRACTION: "results",
    Kind.ADJUSTMENT: "corrections",
    Kind.OVERLAY: "corrections",
    Kind.GROUP: "groups",
    Kind.SEAT: "groups",
    Kind.TIER: "tiers",
    Kind.RECORD: "keys",
    Kind.RECENT_KEYS: "keys",
    Kind.TOP: "trends",
}
KINDS_WITHOUT_MEMBERS = {
    *(Kind.SKETCH, Kind.DIVISION, Kind.MOVES, Kind.SEATING, Kind.DEFINITION, Kind.GENERATION),
    *(Kind.AGENT, Kind.INCARNATION, Kind.CLOSE, Kind.DIGEST, Kind.FROZEN, Kind.COLLECTED, Kind.ACK),
    *(Kind.APPLIED, Kind.DELETED, Kind.OVERRIDE, Kind.CERTIFICATE, Kind.SHARDED_OVERRIDE),
    *(Kind.SHARDED_CERTIFICATE, Kind.ERASURE),
}
EXPORTED_OWN_SPACES = {"~profiles", "~bans"}
OWN_SPACES_WITHOUT_MEMBERS = {"~boards", "~ring", "~marks", "~erased", "~ties"}
# `chunks` has the rows of final standings. `totals` and `log_blocks` are derived from `cells`.
EXPORTED_TABLES = {"cells", "totals", "log_blocks", "chunks"}
EXPORTED_FILES = ("tallyring.db*", "finals/*.list")


@pytest.fixture
async def agent(tmp_path):
    clock = ManualClock(time_ms(NOON, TIME_MS_MAX))
    with capture_logs():  # they would be mixed into a command's output
        async with running_api(tmp_path, clock=clock, keeps=True) as api:
            yield api


async def send(api, method, path, body=None):
    response = await api.call(method, f"/v1/{path}", body)
    assert response.status == 200, response.body
    return response.body


async def write(api, board, member=ANN, **fields):
    await send(api, "POST", f"boards/{board}/entries", {"member": member, **fields})


async def export(api, member=ANN, query="scan=true"):
    """Join the pages of an export, and count them in `pages`."""
    path = f"members/{member}/export?{query}"
    document = page = await send(api, "GET", path) | {"pages": 1}
    while page["next"] is not None:
        page = await send(api, "GET", f"{path}&cursor={page['next']}")
        lists = {name: document[name] + rows for name, rows in page.items() if type(rows) is list}
        profile = document["profile"] or page["profile"]
        document = document | lists | {"profile": profile, "pages": document["pages"] + 1}
    return document


def values(rows, *fields):
    return sorted((tuple(row[field] for field in fields) for row in rows), key=str)


async def certified(api, version):
    async def certified_version():
        return (await api.get(f"/v1/boards/xp/windows/{DAY}/final")).body.get("certificate", {})

    async def has_version():
        return (await certified_version()).get("version") == version

    await eventually(has_version)


async def play_first_day(api):
    for board, definition in BOARDS.items():
        await api.define(board, **definition)
    await send(api, "PUT", f"profiles/{ANN}", {"name": "Ann", "data": {"flag": "DE"}})
    await write(api, "xp", add=30, key="match-1", at=NOON, groups={"clan": "owls"})
    await write(api, "xp", FAN, add=40)
    await write(api, "gold", add=7.5)
    await write(api, "gold", add=-2)
    await send(api, "PUT", f"boards/gold/entries/{ANN}", {"score": 4, "reason": "a refund"})
    await write(api, "laps", score=10, data={"car": "hacked"})
    await send(api, "PUT", f"boards/laps/entries/{ANN}", {"score": 90, "reason": "a shortcut"})
    await write(api, "mood", score=3, key="poll", groups={"clan": "owls"})
    for key, amount in (("fair", 5), ("unfair", 500)):
        await write(api, "runs", add=amount, key=key, at=NOON, data={"map": key})
    await send(api, "DELETE", f"boards/runs/results/{ANN}/unfair")
    await write(api, "recent", GUEST, add=6)
    await write(api, "fans", actor=FAN)
    for post in ("post-1", "post-2"):
        await write(api, "posts", post, actor=ANN)
    await write(api, "posts", actor=FAN)  # an item that has Ann's name
    await write(api, "visits", actor=FAN)
    await write(api, "hot", add=1)
    await send(api, "PUT", f"bans/{ANN}", {"reason": "a mistake"})
    await send(api, "DELETE", f"bans/{ANN}?reason=sorry")
    await send(api, "PUT", f"boards/posts/bans/{ANN}", {"reason": "of the item"})


async def play_second_day(api):
    await send(api, "POST", "clock", {"now": NEXT_NOON})
    await certified(api, 0)
    await send(api, "PUT", f"boards/xp/windows/{DAY}/disqualifications/{FAN}", {})
    await send(api, "POST", f"boards/xp/windows/{DAY}/certify", {"revise": True})
    await certified(api, 1)

    async def tier():
        return (await send(api, "GET", f"boards/xp/groups/league/tiers/{ANN}"))["tier"]

    await eventually(tier, equals="high")
    await write(api, "laps", score=80, data={"car": "red"})
    await write(api, "posts", "post-2", actor=ANN, present=False)
    await write(api, "gold", GUEST, add=1)
    await send(api, "POST", f"members/{GUEST}/merge", {"into": ANN})
    await send(api, "PUT", f"boards/gold/windows/all/disqualifications/{ANN}", {"reason": "bot"})
    await send(api, "PUT", f"boards/laps/bans/{ANN}", {"reason": "again"})


async def receive_from_peer(api):
    """Add the cells that only several regions, or sliding likes of a player, produce."""
    catalog, member = api.queue.state.catalog, ANN.encode()
    gold, fans = catalog.board("gold").space, catalog.board("fans").space
    rows = [
        row_of(gold, member, slot_of_replica(Kind.UP, 99), (20, api.clock.now_ms(), b""), 1),
        row_of(gold, member, slot_of_key(Kind.COMPENSATION, b"twice", 99), compensation(20), 2),
        row_of(fans, member, bytes([Kind.UNLIKE]) + b"~erased:0", (1, 0, b""), 3),
    ]
    await merge(api, rows)


@pytest.fixture
async def played(agent):
    """An agent on which Ann has every kind of data."""
    await play_first_day(agent)
    await play_second_day(agent)
    await receive_from_peer(agent)
    return agent


async def stored_rows(api):
    def read(snapshot):
        return {row.key: row for space in snapshot.spaces() for row in snapshot.rows_in(space)}

    return await api.async_store.read(read)


def tables_with(folder, name):
    """The tables of all SQLite files in which some value contains a name."""
    tables = set()
    for path in folder.rglob("*"):
        if path.is_file() and path.read_bytes().startswith(b"SQLite format 3"):
            with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as db:
                query = "SELECT name FROM sqlite_master WHERE type = 'table'"
                for (table,) in db.execute(query).fetchall():
                    if name in str(db.execute(f"SELECT * FROM {table}").fetchall()):
                        tables.add(table)
    return tables


def section_of(row):
    if row.space == spaces.BANS_SPACE:
        return "disqualifications" if b"/" in row.slot else "bans"
    if row.space == spaces.PROFILES_SPACE and row.slot[0] == Kind.LATEST:
        return "profile"
    if row.slot == b"C" + ANN.encode():
        return "likes"
    return SECTION_BY_KIND[row.slot[0]]


def test_every_kind_of_cell_and_internal_space_is_classified():
    """If a new one can name a member, export it, and give Ann one in the fixture `played`."""
    assert sorted([*SECTION_BY_KIND, *KINDS_WITHOUT_MEMBERS]) == sorted(Kind)
    own = {value for name, value in vars(spaces).items() if name.endswith("_SPACE")}
    names = {spaces.decode_space(space).board for space in own}
    assert names == EXPORTED_OWN_SPACES | OWN_SPACES_WITHOUT_MEMBERS


async def test_export_covers_everything_that_an_erasure_removes(played, tmp_path):
    document, before = await export(played), await stored_rows(played)
    await played.async_store.flush()
    assert {"cells", "totals"} <= tables_with(tmp_path, ANN) <= EXPORTED_TABLES
    for path in filter(Path.is_file, tmp_path.rglob("*")):
        if ANN.encode() in path.read_bytes():
            assert any(map(path.match, EXPORTED_FILES)), path

    await send(played, "DELETE", f"members/{ANN}")

    async def is_complete():
        return (await send(played, "GET", f"members/{ANN}"))["complete"]

    await eventually(is_complete)
    after = await stored_rows(played)
    named = [row for row in before.values() if ANN.encode() in names_in(row)]
    removed = [row for row in named if after.get(row.key) != row]
    assert {row.slot[0] for row in removed} == SECTION_BY_KIND.keys()
    assert document["unreadable"] == []
    for row in removed:
        space, section = spaces.decode_space(row.space), document[section_of(row)]
        assert section, row
        if spaces.is_own(row.space):
            assert space.board in EXPORTED_OWN_SPACES
        elif row.slot[0] in (Kind.RECORD, Kind.RECENT_KEYS, Kind.TIER):
            assert (space.board,) in values(section, "board"), row
        else:
            window = None if space.window == "~tiers" else space.window
            assert (space.board, window) in values(section, "board", "window"), row
    assert (await played.get(f"/v1/members/{ANN}/export")).code == "member_erased"


async def test_export_has_the_values_that_were_written(played):
    document = await export(played)
    assert document["profile"] == {"name": "Ann", "data": {"flag": "DE"}}
    assert values(document["scores"], "board", "window", "score", "raw") == [
        ("fans", "all", 1, False),
        ("gold", "all", 5, False),
        ("laps", "all", 80, False),
        ("mood", "all", 3, False),
        ("recent", DAY, None, False),
        ("runs", "year:2040", 5, False),
        ("visits", "all", 1, False),
        ("xp", DAY, 30, False),
    ]
    scores = {row["board"]: row for row in document["scores"]}
    assert scores["laps"]["data"] == {"car": "red"}
    assert scores["laps"]["overridden_data"] == [{"car": "hacked"}]
    assert values(scores["recent"]["parts"], "kind", "amount") == [("merged in, sliding", 6)]
    assert {("added", 7.5), ("taken away", -2), ("counted twice", -2), ("merged in", 1)} < {
        *values(scores["gold"]["parts"], "kind", "amount")
    }
    assert values(document["results"], "key", "score", "at", "data", "retracted") == [
        ("fair", 5, NOON, {"map": "fair"}, False),
        ("unfair", 500, NOON, {"map": "unfair"}, True),
    ]
    assert values(document["corrections"], "board", "kind", "score", "reason", "by") == [
        ("gold", "set", 4, "a refund", "loopback"),
        ("laps", "set", 90, "a shortcut", "loopback"),
    ]
    groups = values(document["groups"], "board", "grouping", "group")
    assert [(*place, group.partition("/")[0]) for *place, group in groups] == [
        ("mood", "clan", "owls"),
        ("xp", "clan", "owls"),
        ("xp", "league", "low"),
    ]
    assert values(document["tiers"], "board", "tier", "source") == [("xp", "high", "result")]
    assert values(document["keys"], "board", "key", "at", "amounts") == [
        ("mood", None, NOON, {}),
        ("xp", "match-1", NOON, {DAY: 30}),
    ]
    bans = {ban["board"]: ban for ban in document["bans"]}
    assert values(bans.values(), "board", "active") == [("laps", True), (None, False)]
    assert [change["reason"] for change in bans[None]["history"]] == ["sorry", "a mistake"]
    assert values(document["disqualifications"], "board", "window", "active") == [
        ("gold", "all", True)
    ]
    assert values(document["final_standings"], "version", "current", "rank", "score", "band") == [
        (0, False, 2, 30, None),
        (1, True, 1, 30, "winner"),
    ]
    assert document["final_standings"][1]["groups"]["league"]["move"] == "up"
    assert values(document["likes"], "liked", "window", "present") == [
        ("post-1", DAY, True),
        ("post-2", DAY, True),
        ("post-2", NEXT_DAY, False),
    ]
    assert values(document["trends"], "board", "window") == [("hot", "all")]
    assert values(document["not_searched"], "what") == [("archive",), ("backups",)]

    unscanned = await export(played, query="scan=false")
    assert unscanned["likes"] == unscanned["trends"] == []
    assert {("likes",), ("trends",)} < {*values(unscanned["not_searched"], "what")}

    of_guest = await export(played, GUEST)
    assert {*values(document["merges"], "direction")} == {("in",)}
    assert {*values(of_guest["merges"], "direction")} == {("out",)}
    assert of_guest["corrections"] == []
    assert GUEST not in json.dumps(document)
    assert FAN not in json.dumps(document)
    assert ANN not in json.dumps(of_guest)


async def test_small_pages_add_up_to_the_same_document(played, monkeypatch):
    for number in range(12):
        await write(played, "runs", add=1, key=f"run-{number}", at=NOON)
        for post in ("post-1", "post-3"):  # pages end before, at and after Ann's like
            await write(played, "posts", post, actor=f"ann-{number * 500:04}")
    await write(played, "posts", "post-3", actor=ANN)
    whole = await export(played)
    monkeypatch.setattr(pages, "PAGE_S", 0)
    monkeypatch.setattr(pages, "CALL_S", 0)
    monkeypatch.setattr(cells, "STEP_SPACES", 2)
    monkeypatch.setattr(cells, "STEP_CELLS", 10)
    monkeypatch.setattr(final_rows, "STEP_MARKS", 2)
    for step_cells in (3, 11, 12):
        monkeypatch.setattr(mentions, "STEP_CELLS", step_cells)
        paged = await export(played)
        assert whole["pages"] == 1
        assert paged["pages"] > 10
        for name in pages.MemberData.__struct_fields__:
            assert paged[name] == whole[name], name

    cursor = (await send(played, "GET", f"members/{ANN}/export"))["next"]
    for path in (f"{FAN}/export?", f"{ANN}/export?scan=false&", f"{ANN}/export?"):
        invalid = "nonsense" if path == f"{ANN}/export?" else cursor
        assert (await played.get(f"/v1/members/{path}cursor={invalid}")).code == "malformed"


async def test_retired_boards_and_earlier_generations_are_exported(played):
    await send(played, "DELETE", "boards/xp")
    await send(played, "POST", "boards/gold/reset")
    await write(played, "gold", add=0.5)
    for board in ("laps", "mood", "runs", "fans", "visits"):
        await send(played, "DELETE", f"boards/{board}")
        await played.define(board, rule="sum", decimals=2)
    await send(played, "DELETE", "boards/posts")
    document = await export(played)
    assert values(document["scores"], "board", "generation", "score", "raw") == [
        ("fans", 0, 1, True),
        ("gold", 0, 5, False),
        ("gold", 1, 0.5, False),
        ("laps", 0, None, True),
        ("mood", 0, 3, True),
        ("recent", 0, None, False),
        ("runs", 0, 5, True),
        ("visits", 0, 1, True),
        ("xp", 0, 30, False),
    ]
    (laps,) = (row for row in document["scores"] if row["board"] == "laps")
    assert values(laps["parts"], "kind", "amount") == [("best", -10), ("best", -80), ("set", 90)]
    assert values(document["results"], "score", "raw") == [(5, True), (500, True)]
    assert [len(document[name]) for name in ("final_standings", "tiers", "likes")] == [2, 1, 3]


async def test_unknown_and_quarantined_cells_are_listed_without_their_content(agent):
    await agent.define("gold", rule="sum")
    gold, member = agent.queue.state.catalog.board("gold").space, ANN.encode()
    impossible = (INT64_MAX, 0, b"")
    rows = [
        row_of(gold, member, b"z", (1, 0, GUEST.encode()), 1),
        row_of(gold, member, slot_of_replica(Kind.UP, 99), impossible, 2),
        row_of(gold, b"post-1", bytes([Kind.FLAG]) + member, impossible, 3),
    ]
    await merge(agent, rows)
    document = await export(agent)
    assert values(document["unreadable"], "board", "kind", "quarantined") == [
        ("gold", "+", True),
        ("gold", "C", True),
        ("gold", "z", False),
    ]
    assert GUEST not in json.dumps(document)


@pytest.mark.real_time
async def test_command_joins_the_pages_into_one_document(agent, tmp_path, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_S", 0)
    cli, output = Cli(SimpleNamespace(url=agent.url)), tmp_path / "ann.json"
    data = {"motto": "\u5b89 \x9b31m\u202e\x7f"}
    await send(agent, "PUT", f"profiles/{ANN}", {"name": "Ann", "data": data})
    await agent.define("posts", rule="distinct", members="players")
    await write(agent, "posts", "post-1", actor=ANN)

    printed = (await cli.call("member", "export", ANN)).stdout
    assert "\u5b89 \\u009b31m\\u202e\\u007f" in printed
    assert "profile: 1, likes: 1" in await cli.says("member", "export", ANN, "--output", output)
    assert output.stat().st_mode & 0o077 == 0
    for document in map(json.loads, (printed, output.read_text())):
        assert document["profile"]["data"] == data
        assert values(document["likes"], "liked") == [("post-1",)]
        assert "next" not in document
    assert (await cli.answers("member", "export", ANN, "--no-scan"))["likes"] == []
    assert "check the spelling" in (await cli.call("member", "export", "an")).stderr
    assert "must not be empty" in (await cli.call("member", "export", "")).stderr

    written = output.read_text()
    await send(agent, "DELETE", f"members/{ANN}")
    assert "member_erased" in await cli.fails("member", "export", ANN, "--output", output)
    assert output.read_text() == written


async def test_liked_item_with_the_name_of_the_member_is_only_a_like(agent):
    await agent.define("posts", rule="distinct", members="items")
    await write(agent, "posts", actor=ANN)
    document = await export(agent)
    assert values(document["likes"], "liked") == [(ANN,)]
    assert document["scores"] == []
