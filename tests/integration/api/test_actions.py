"""Every action runs without HTTP on two shards, and the dispatcher enforces its access rule."""

import pkgutil
from contextlib import AsyncExitStack
from dataclasses import replace
from importlib import import_module

import msgspec
import pytest

import agent.service
from agent import shards
from agent.api.routes import ROUTES
from agent.entry import time_ms
from agent.errors import NotFound, Refused
from agent.limits import TIME_MS_MAX
from agent.region import shard_server
from agent.region.shard_client import Shards
from agent.service.dispatch import Action, RankContext, dispatch, run_in
from agent.service.tokens import LOOPBACK
from agent.store.manual_clock import ManualClock
from tests.integration.fixtures.api_rig import CALL_PEERS, config_of, start_agent
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.loops import running_loops
from tests.integration.fixtures.projection_rig import valkey
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

ACTIONS = {
    value.function.__name__: value
    for module in pkgutil.walk_packages(agent.service.__path__, "agent.service.")
    for value in vars(import_module(module.name)).values()
    if isinstance(value, Action)
}
UNSCOPED = msgspec.structs.replace(LOOPBACK, scopes=frozenset())
RESTRICTED = msgspec.structs.replace(LOOPBACK, boards="other-*")
# These serve restricted tokens, and hide other boards or reveal nothing about boards.
FILTERING = {
    "list_boards",
    "list_member_ranks",
    "show_several",
    "show_ban_everywhere",
    "show_rebuild",
    "show_keys",
    "show_token",
}
NOON, NEXT_DAY, DAY = "2040-01-01T12:00:00Z", "2040-01-02T12:00:00Z", "day:2040-01-01"
(FAR, OTHER), (NEAR,) = members(0, 2), members(1, 1)  # shard 1 receives all requests
CUP, DAILY = {"board": "cup"}, {"rule": "sum", "ties": "member", "windows": [{"name": "day"}]}


class Caller:
    """Dispatches requests in shard 1, and records which actions ran and which were forwarded."""

    def __init__(self):
        self.services, self.called, self.forwarded = [], set(), set()

    async def post(self, shard, path, body, _urls):
        """Replace the transport between shards."""
        name = path.rpartition("/")[2]
        self.forwarded.add(name.rpartition(".")[2])
        return 200, await shard_server.dispatch(self.services[shard], name, body)

    async def run(self, token, name, /, **fields):
        action = ACTIONS[name]
        request = msgspec.convert(fields, action.request_type)
        if action.placement == "entries" and token is LOOPBACK:  # as an older agent forwards it
            return await run_in(RankContext(self.services[1], token), 0, action, request)
        return await dispatch(self.services[1], token, action, request)

    async def __call__(self, name, /, **fields):
        self.called.add(name)
        for token in [UNSCOPED] if name in FILTERING else [UNSCOPED, RESTRICTED]:
            with pytest.raises(Refused) as raised:
                await self.run(token, name, **fields)
            assert raised.value.code == "forbidden"
        return await self.run(LOOPBACK, name, **fields)

    async def succeeds(self, name, /, **fields):
        try:
            return bool(await self(name, **fields))
        except Refused:
            return False


@pytest.fixture
async def call(tmp_path, monkeypatch):
    caller, config = Caller(), config_of(tmp_path)
    monkeypatch.setattr(Shards, "_post", caller.post)
    config = replace(config, ring=replace(config.ring, shards=2))
    async with AsyncExitStack() as stack:
        redis = await stack.enter_async_context(valkey(tmp_path / "redis"))
        agents = []
        for shard in (0, 1):
            own = shards.config_of(config, shard)
            own.agent.data_dir.mkdir()
            clock = ManualClock(time_ms(NOON, TIME_MS_MAX))
            agents.append(await start_agent(stack, own, redis.url, clock))
            caller.services.append(agents[-1].services)
        for each in agents:
            await stack.enter_async_context(running_loops(each.loops, CALL_PEERS))
        yield caller


async def define(call, board, definition):
    assert (await call("define_board", board=board, definition=definition)).created
    assert not (
        await call("create_board", board=board, definition=definition | {"public": True})
    ).created
    await eventually(lambda: call.succeeds("show_page", board=board))


async def use_boards(call):
    await define(call, "cup", {"rule": "sum"})
    assert (await call("update_board", **CUP, patch={"ties": "member"})).changes[0].field == "ties"
    assert (await call("reset_board", **CUP, preview=True)).generation == 1
    assert (await call("show_board", **CUP)).answer.generation == 0
    assert "cup" in [board.board for board in (await call("list_boards")).boards]
    assert (await call.run(RESTRICTED, "list_boards")).boards == []
    with pytest.raises(NotFound, match="no overruled definition"):
        await call("list_overruled", **CUP, agent="us")
    await call("define_board", board="cup.*", definition={"rule": "sum"})
    await eventually(lambda: call.succeeds("show_page", board="cup.1"))
    assert (await call("list_family_boards", board="cup.*")).boards == []


async def use_scores(call):
    assert (await call("add_to_counter", name=FAR, increment={"by": 2})).value == 2
    await call("add_to_counters", amounts={FAR: 3, NEAR: 1})
    assert (await call("read_counter", name=FAR)).value == 5
    assert (await call("set_counter", name=OTHER, change={"value": 4})).value == 4
    assert (await call("delete_counter", name=OTHER)).previous == 4
    assert [row.name for row in (await call("list_counters")).counters] == sorted([FAR, NEAR])
    assert len((await call("list_scores", board="counters")).scores) == 2
    assert (await call("list_transfers", board="counters")).transfers == []
    feed = await call("look_up_scores", board="counters", lookup={"members": [FAR, NEAR]})
    assert [row.score for row in feed.scores] == [5, 1]
    await call("write_entries", **CUP, entries={"member": FAR, "add": 5})
    await call("write_entries_of_boards", entries=[CUP | {"member": NEAR, "add": 7}])
    assert (await call("remove_score", **CUP, member=FAR)).previous == {"all": 5}
    await call("set_score", **CUP, member=FAR, correction={"score": 9, "reason": "test"})
    rows = [{"member": FAR, "score": 1}, {"member": NEAR, "score": 1}]
    imported = await call("import_scores", **CUP, batch={"entries": rows})
    assert (imported.imported, imported.superseded) == (1, 1)

    after = CUP | {"after": imported.position}
    expected = [(FAR, 9), (NEAR, 8)]
    among = await call("show_among", **after, among={"members": [NEAR, FAR]})
    for page in (await call("show_page", **after), (await call("show_top", **after)).page, among):
        assert [(entry.member, entry.score) for entry in page.entries] == expected
    assert (await call("find_window", **after)).window == "all"
    assert (await call("show_member", **after, member=NEAR)).rank == 2
    assert (await call("list_member_ranks", member=FAR, prefix=after["board"])).boards[0].entry
    assert (await call("show_score_rank", **after, score="1")).rank == 3
    await define(call, "clans", {"rule": "sum", "groups": [{"name": "clan"}]})
    assert (await call("list_groups", board="clans", grouping="clan")).groups == []
    assert (await call("list_outliers", **after)).rule.members == 2
    assert (await call("explain", **after, member=FAR)).score == 9
    batch = {"reads": [CUP | {"member": FAR}]}
    assert (await call("show_several", batch=batch)).reads[0].rank == 1
    assert (await call.run(RESTRICTED, "show_several", batch=batch)).reads[0].code == "forbidden"
    page = msgspec.to_builtins(await call("list_cells", **CUP, shard=0))
    changed = [{"member": FAR, "start": [], "end": page["members"][0]["cells"]}]
    batch = {"space": page["space"], "from_ms": 0, "to_ms": page["read_ms"], "members": changed}
    rewound = await call("rewind_scores", **CUP, shard=0, batch=batch, dry_run=True)
    assert (rewound.counts.removed, rewound.largest[0].previous) == (1, 9)


async def use_actors_and_results(call):
    await define(call, "likes", {"rule": "distinct", "members": "players"})
    post = {"board": "likes", "member": FAR}
    await call("put_actor", **post, actor="ann")
    assert (await call("list_actors", **post)).actors == ["ann"]
    removal = {"board": post["board"], "removal": {"actors": ["ann"]}}
    assert (await call("remove_likes", **removal, dry_run=True)).likes == {"all": 1}
    merge = {"into": "bob", "boards": [post["board"]]}
    merged = await call("merge_member", member=post["member"], merge=merge)
    assert [each.reason for each in merged.skipped] == ["unsupported"]
    await call("delete_actor", **post, actor="ann")
    assert not (await call("show_actor", **post, actor="ann")).present

    await define(call, "views", {"rule": "sum", "groups": [{"name": "skill", "size": 2}]})
    history = {"entries": [{"member": FAR, "score": 3, "at": NOON, "groups": {"skill": "low"}}]}
    assert (await call("import_past", board="views", batch=history)).imported == 1
    assert (await call("undo_past_import", board="views", batch=history)).undone == 1

    await define(call, "runs", DAILY | {"rule": "best", "results": "keep"})
    rows = [{"member": FAR, "score": 3, "at": NOON, "key": "run"}]
    await call("import_results", board="runs", batch={"entries": rows})
    assert (await call("import_past", board="runs", batch={"entries": rows})).unchanged == 1
    assert (await call("retract_result", board="runs", member=FAR, key="run")).changed
    assert (await call("list_results", board="runs", member=FAR)).results[0].retracted
    assert (await call("retire_board", board="runs")).retired
    assert (await call("delete_board", board="runs")).changed


async def use_leagues(call):
    league = {"name": "league", "size": 2, "tiers": [{"name": "low"}, {"name": "high"}]}
    await define(call, "xp", DAILY | {"groups": [league]})
    where, rows = {"board": "xp", "grouping": "league"}, [{"member": FAR, "tier": "high"}]
    assert (await call("import_tiers", **where, batch={"tiers": rows})).changed == 1
    assert (await call("set_tier", **where, member=FAR, choice={"tier": "low"})).changed
    assert (await call("show_tier", **where, member=FAR)).tier == "low"
    assert [row.member for row in (await call("list_tiers", **where)).tiers] == [FAR]


async def use_profiles(call):
    assert (await call("set_profile", member=FAR, content={"name": "Ann"})).changed
    rows = [{"member": NEAR, "name": "Bob"}, {"member": FAR, "name": "Ann"}]
    summary = await call("set_profile_batch", batch={"profiles": rows})
    assert (summary.changed, summary.unchanged) == (1, 1)
    assert (await call("show_profile", member=FAR, after=summary.position)).name == "Ann"
    first = await call("list_profiles", limit=1)
    rest = await call("list_profiles", cursor=first.next)
    assert [row.member for row in first.profiles + rest.profiles] == sorted([FAR, NEAR])
    assert (await call("delete_profile", member=FAR)).changed


async def use_moderation(call):
    for suffix, where in (("", CUP), ("_everywhere", {})):
        ban = await call(f"put_ban{suffix}", **where, member=NEAR)
        assert ban.scored
        assert (await call(f"show_ban{suffix}", **where, member=NEAR)).banned
        assert len((await call("list_bans", **CUP, after=ban.position)).bans) == 1
        assert not (await call(f"delete_ban{suffix}", **where, member=NEAR)).banned
    assert (await call("disqualify", **CUP, window="all", member=NEAR)).hidden
    assert len((await call("list_disqualifications", **CUP)).disqualifications) == 1
    assert not (await call("reinstate", **CUP, window="all", member=NEAR)).hidden
    assert [ban.active for ban in (await call("export_member", member=NEAR)).bans] == [False] * 2
    assert (await call("erase_member", member="eve")).changed
    assert (await call("show_erasure", member="eve")).erased_at
    assert (await call("start_purge")).shards == 2
    assert (await call("find_erased", batch={"names": ["ann", "eve"]})).erased == ["eve"]
    assert (await call("show_archive")).agents == [["eu-1"], ["eu-1"]]


async def use_finals(call):
    await define(call, "daily", DAILY)
    entries = [{"member": FAR, "add": 1}, {"member": NEAR, "add": 2}]
    await call("write_entries", board="daily", entries=entries)
    await call("set_clock", time={"now": NEXT_DAY})
    history = await call("show_score_history", board="daily", member=FAR, limit=2)
    assert [period.score for period in history.periods] == [1, 0]
    day = {"board": "daily", "window": DAY}
    await eventually(lambda: call.succeeds("show_final", **day))
    final = await call("show_final", **day)
    assert [entry.member for entry in final.page.entries] == [NEAR, FAR]
    assert (await call("show_final", **day, cached={final.tag})).page is None
    assert (await call("show_final_member", **day, member=FAR)).rank == 2
    assert [each.hash for each in (await call("list_finals", board="daily")).finals] == [final.tag]
    assert (await call("list_jumps", **day)).reviewed == 2
    assert (await call("show_late", **day)).hash == final.tag
    assert (await call("list_windows", board="daily")).windows[-1].final.hash == final.tag
    export = await call("export_final", **day)
    assert b"".join([chunk async for chunk in export.lines]).count(b"\n") == 4
    assert FAR.encode() in (await call("read_export_chunk", **day, shard=0)).lines
    assert (await call("list_pending_finals")).windows == []
    assert (await call("list_reviews")).windows == []
    assert not (await call("approve_final", **day, approval={"hash": final.tag})).held
    assert (await call("certify_window", **day, options={"revise": True})).version == 1
    assert (await call("show_keys")).keys[0].signs


async def use_administration(call):
    assert (await call("show_ring")).unreachable_shards == []
    assert (await call("show_token")).name == LOOPBACK.name
    history = await call("show_history")
    assert len(history.at) == len(history.writes_per_s)
    assert (await call("show_audit")).state == "never"
    assert (await call("start_audit")).state == "running"
    rebuild = (await call("start_rebuild")).rebuild
    assert (await call("show_rebuild", id=rebuild.id)).rebuild.id == rebuild.id
    assert (await call("dismiss")).dismissed == []
    selection = {"board": "counters", "member": FAR, "agent": "eu-1", "dry_run": True}
    assert (await call("discount", selection=selection)).discounted == {"all": 5}
    cells = {"ring": call.services[0].config.ring.name, "agent": "us", "incarnation": "1"}
    assert (await call("import_rows", cells=cells | {"rows": []}, shard=0)).changed == 0
    for name, options in (
        ("remove", {}),
        ("readdress", {"url": "http://127.0.0.1:9"}),
    ):
        with pytest.raises(NotFound) as raised:
            await call(name, name="us", options=options)
        assert raised.value.code == "unknown_agent"
    with pytest.raises(Refused) as raised:
        await call("leave", options={"dry_run": True})
    assert raised.value.code == "ring_conflict"  # the only agent has no one to leave its data to


async def test_every_action_runs_on_two_shards_and_rejects_restricted_tokens(call):
    await use_boards(call)
    await use_scores(call)
    await use_actors_and_results(call)
    await use_profiles(call)
    await use_moderation(call)
    await use_finals(call)
    await use_leagues(call)
    await use_administration(call)
    assert call.called == ACTIONS.keys()
    assert call.forwarded >= {name for name, each in ACTIONS.items() if hasattr(each, "shard_call")}


def test_routes_agree_with_their_actions():
    for route in ROUTES:
        if isinstance(route.target, Action):
            action = route.target
            reads = route.method == "GET" or route.scope == "read"
            assert action.writes != (reads or action is ACTIONS["find_erased"]), route.path
            fields = {each.name: each for each in msgspec.structs.fields(action.request_type)}
            for query in route.query:
                if query.name != "format":  # selects between two actions
                    assert fields[query.name].default == query.default, (route.path, query.name)


@pytest.mark.parametrize("member", [FAR, NEAR])
async def test_member_export_needs_every_shard(call, member, monkeypatch):
    await define(call, "likes", {"rule": "distinct", "members": "players"})
    for item in (FAR, NEAR):
        await call("put_actor", board="likes", member=item, actor=member)
    assert [like.liked for like in (await call("export_member", member=member)).likes] == [
        FAR,
        NEAR,
    ]

    async def time_out(*_):
        raise TimeoutError

    monkeypatch.setattr(Shards, "_post", time_out)
    for scan in (True, False):
        with pytest.raises(Refused) as raised:
            await call("export_member", member=member, scan=scan)
        assert raised.value.code == "busy"
