"""A full Redis accepts every removal and no addition, and the ranks resume once there is room."""

import re
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from redis.exceptions import OutOfMemoryError

from agent.boards.groupings import Grouping
from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from agent.projection import follower
from agent.projection.status import Phase
from agent.ranks import scripts
from agent.ranks.client import ACL_RULES
from agent.ranks.group_index import NO_SCORE, removal, sort_key
from agent.ranks.scripts import Change
from agent.replica.collection import ForgetNames
from agent.replica.ring_changes import Announce
from agent.store.recent import Recent
from tests.integration.fixtures.projection_rig import KEYS, rig
from tests.integration.ranks.test_group_index import differences, shown, shows
from tests.integration.ranks.test_projection_profiles import holds, in_redis, rename
from tests.waiting import eventually

COUNTRY = Grouping("country")
SET = KEYS.board("b", "all")
SCRIPT_FILES = [*Path(scripts.__file__).parents[1].rglob("*.lua")]
DAY_MS = 86_400_000
ROOM_BYTES = 1_000_000


async def used_bytes(agent):
    return (await agent.redis.info("memory"))["used_memory"]


async def leave_room(agent):
    limit = await used_bytes(agent) + ROOM_BYTES
    await agent.redis.config_set("maxmemory", limit)
    return limit


async def is_blocked(agent):
    await eventually(lambda: "OutOfMemoryError" in agent.projector.status().error)


def outgrow(agent, board, **fields):
    """Add members that need several times ROOM_BYTES."""
    agent.write(board, [Entry(f"{n:0200}", add=1, **fields) for n in range(10_000)])


# Small batches fill Redis beyond its limit. A large one is rejected while Redis is below it.
@pytest.mark.parametrize(
    ("removal", "batch_members"),
    [("retire", 50), ("retire", 10_000), ("reset", 50), ("expire", 50), ("retire offline", 50)],
)
async def test_ranks_resume_when_a_large_window_is_removed(agent, removal, batch_members):
    section = replace(agent.config.projection, batch_members_max=batch_members)
    agent.projector._parts = replace(agent.projector._parts, section=section)
    scores = agent.fill(3)
    agent.define("large", rule="sum", windows=(WindowSpec("day", keep="1d"),))
    agent.write("large", [Entry(f"{n:0199}", add=1) for n in range(4_000)])
    large = KEYS.board("large", agent.placed("large").window.id)

    async with agent.projecting():
        await agent.projected("large")
        await leave_room(agent)
        outgrow(agent, "large")
        agent.add("points", {"late": 1})
        await is_blocked(agent)
        assert (await agent.redis.zcard(large) > 4_000) == (batch_members == 50)
        assert await agent.scores("points") == scores
        if removal == "retire":
            agent.retire("large")
        elif removal == "reset":
            agent.reset("large")
            agent.add("large", {"first": 1})
        elif removal == "expire":
            agent.at_ms += 4 * DAY_MS
        if removal != "retire offline":
            await agent.serving(scores | {"late": 1})
            await eventually(lambda: not agent.projector.outage)
    if removal == "retire offline":
        agent.retire("large")
        async with agent.projecting():
            await agent.serving(scores | {"late": 1})
    assert await agent.redis.zcard(large) <= 1


@pytest.mark.parametrize("entries_per_read", [20, 5_000])
async def test_bans_and_erasures_overtake_blocked_additions(
    server, tmp_path, monkeypatch, entries_per_read
):
    monkeypatch.setattr(follower, "READ_ENTRIES_MAX", entries_per_read)
    monkeypatch.setattr(Recent, "since", lambda *_: None)  # as after a long outage
    async with rig(tmp_path / "eu", server.url, details=True) as agent, agent.projecting():
        agent.run(Announce("eu", "http://127.0.0.1:1"))
        agent.define("b", rule="sum", groups=(COUNTRY,))
        scores = {"ann": 4, "banned": 3, "erased": 2, "emigrant": 1}
        german = {"country": "DE"}
        agent.write("b", [Entry(name, add=n, groups=german) for name, n in scores.items()])
        rename(agent, {"ann": "Ann", "erased": "Eve", "banned": "Bob"})
        await shows(agent, {"country:DE": scores})
        await holds(agent, {"ann": "Ann", "erased": "Eve", "banned": "Bob"})
        await agent.projected("b")
        before = await agent.watermark()

        await agent.redis.config_set("maxmemory", 1)
        blocked = {f"new-{number}": 1 for number in range(200)}
        agent.write("b", [Entry(name, add=1, groups=german) for name in (*blocked, "banned")])
        await is_blocked(agent)
        agent.ban("banned")
        tombstone = agent.erase("erased")
        agent.write("b", [Entry("emigrant", add=5, groups={"country": None})])
        rename(agent, {"banned": None})

        await agent.serving({"ann": 4, "emigrant": 1}, "b")
        await eventually(partial(shown, agent), equals={"country:DE": {"ann": 4}})
        await eventually(partial(in_redis, agent), equals={"ann": "Ann"})
        for key in await agent.redis.keys():
            assert b"erased" not in await agent.redis.dump(key), key
        agent.run(ForgetNames((tombstone,)))
        await agent.moving(40)
        assert await agent.scores("b") == {"ann": 4, "emigrant": 1}
        after = await agent.watermark()
        assert (after.lsn, after.vv, after.is_stale) == (before.lsn, before.vv, True)
        assert agent.projector.status().phase == Phase.DOWN
        assert agent.projector.status().behind_s > 0

        agent.lift("banned")
        await agent.redis.config_set("maxmemory", 0)
        await agent.serving(blocked | {"ann": 4, "banned": 4, "emigrant": 6}, "b")
        await shows(agent, {"country:DE": blocked | {"ann": 4, "banned": 4}})
        await eventually(partial(differences, agent), equals=(0, 0))
        assert agent.projector.status().counts.rebuilds == 1


async def test_an_erasure_that_has_lost_its_name_reaches_a_full_redis(agent):
    agent.run(Announce("eu", "http://127.0.0.1:1"))
    scores = agent.fill(3)
    agent.add("points", {"erased": 1})
    async with agent.projecting():
        await agent.serving(scores | {"erased": 1})
    await agent.redis.config_set("maxmemory", 1)
    agent.add("points", {"late": 1})
    agent.run(ForgetNames((agent.erase("erased"),)))
    assert not agent.committer.state.erased.find(b"erased").name
    async with agent.projecting():
        await eventually(
            partial(agent.redis.zscore, KEYS.board("points", "all"), "erased"), equals=None
        )
        await agent.redis.config_set("maxmemory", 0)
        await agent.serving(scores | {"late": 1})


async def test_a_board_with_groups_stays_within_the_limit(agent):
    agent.define("b", rule="sum", groups=(COUNTRY,))
    german = {"country": "DE"}
    agent.write("b", [Entry(f"regular-{batch}", add=1, groups=german) for batch in range(100)])
    async with agent.projecting():
        await agent.projected("b")
        limit = await leave_room(agent)
        for batch in range(100):  # each batch also moves a member, so it begins with a removal
            names = f"regular-{batch}", *(f"{batch}-{number:0200}" for number in range(49))
            agent.write("b", [Entry(name, add=1, groups=german) for name in names])
        await is_blocked(agent)
        await agent.moving(10)
        assert await used_bytes(agent) < limit + ROOM_BYTES // 4


async def test_a_lowered_limit_serves_the_windows_that_fit_once_the_watermark_is_deleted(agent):
    scores = agent.fill(3)
    agent.define("large", rule="sum")
    limit = await used_bytes(agent) + ROOM_BYTES
    outgrow(agent, "large")
    async with agent.projecting():
        await agent.projected("large")
        await agent.redis.config_set("maxmemory", limit)
        agent.add("points", {"late": 1})
        await is_blocked(agent)
        await agent.redis.delete(KEYS.watermark)
        await agent.serving(scores | {"late": 1})
        await eventually(lambda: agent.projector.lacks_room(("large", "all")))


ADDING_STEPS = {
    "add": (SET, [b"1", b"ann"]),
    "index": (SET, [(b"ann", sort_key(1), [b"country:DE"])]),
    "details": (SET, {b"bob": None, b"ann": b"details"}),
    "set_details": (SET, [b"ann", b"details"]),
    "put": (KEYS.counter(b"visits"), b"1"),
    "set_fields": ("tr:{s0}:profiles", {b"ann": b"{}"}),
}
OTHER_STEPS = {
    "fields": (KEYS.meta("b", "all"), {"tenure": "-"}),
    "put_metadata": (KEYS.window_index("b"), b"{}"),
    "index": (SET, [removal(b"ann"), (b"bob", NO_SCORE, False)]),
    "details": (SET, {b"ann": None}),
    "delete_fields": ("tr:{s0}:profiles", [b"ann"]),
    "unlink": (SET,),
    "unlink_set": (SET,),
    "remove": (SET, b"ann"),
    "expire": (SET, 1_000),
    "persist": (SET,),
    "move": (SET, f"{SET}:moved"),
    "drop_unless_in": (SET, b"ann", KEYS.counter(b"ann")),
}


async def test_the_limit_holds_whatever_the_order_of_steps(agent):
    methods = {name for name, value in vars(Change).items() if callable(value) and name[0] != "_"}
    assert methods - {"apply", "copy", "split", "without_additions"} == {
        *ADDING_STEPS,
        *OTHER_STEPS,
    }
    await agent.redis.config_set("maxmemory", 1)
    for name, arguments in ADDING_STEPS.items():
        change = Change()
        change.unlink(SET)
        getattr(change, name)(*arguments)
        with pytest.raises(OutOfMemoryError):
            await change.apply(agent.client, {})
        assert await change.without_additions().apply(agent.client, {})
        assert await agent.redis.keys() == [], name
    for name, arguments in OTHER_STEPS.items():
        change = Change()
        change.fields(KEYS.watermark, {"batch": "1"})
        getattr(change, name)(*arguments)
        assert await change.apply(agent.client, {}), name


async def test_no_other_script_can_bypass_the_limit(agent):
    """After a script's first write, such as a removal, Redis no longer checks its memory."""
    granted = re.findall(r"\+(\w+)(?= |$)", ACL_RULES)
    writes = {name.upper() for name in await agent.redis.acl_cat("write") if name in granted}
    writes_by_script = {
        path.name: used
        for path in SCRIPT_FILES
        if (used := writes.intersection(re.findall(r"""['"](\w+)['"]""", path.read_text().upper())))
    }
    for name in ("apply.lua", "group_index.lua", "family_index.lua"):  # they write for `Change`
        del writes_by_script[name]
    assert writes_by_script == {"samples.lua": {"SET"}}, "write through `Change` instead"
