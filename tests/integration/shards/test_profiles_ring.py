"""Profiles in two regions with two shards: partitions, finals, erasure, clients and commands."""

import csv
import json
import shlex
from contextlib import suppress
from functools import partial

import aiohttp
import pytest
import pytest_asyncio
from redis.asyncio import Redis
from tallyring import AsyncClient, MemberErased, Profile, Rebuilding
from tallyring.redis import AsyncReader

from agent.ranks.profiles import profile_keys
from bench import process_faults
from cluster.commands.common.api import Api
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS, members, send
from tests.integration.fixtures.sharded_finals_rig import running_finals
from tests.integration.shards.test_split import audited, split
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

HOSTILE = ["=1+1", "\x1b[2Jgone", 'a,"b"\nc', " pad"]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def regions():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TALLYRING_PROJECTION_PATROL_S", "3600")  # or it repairs before the audit
        async with running_finals(("a", "b"), 2) as running:
            yield running


def both_shards(prefix, count=1):
    return [*members(0, count, prefix=prefix), *members(1, count, prefix=prefix)]


def names_of(rows):
    return {row["member"]: row["profile"] and row["profile"]["name"] for row in rows}


async def rename(regions, region, names, **fields):
    rows = [{"member": member, "name": name, **fields} for member, name in names.items()]
    summary = await regions.send(region, "POST", "/v1/profiles", {"profiles": rows})
    assert not summary["refused"]


async def page_names(regions, region, board):
    path = f"/v1/boards/{board}/entries?window=all&profiles=true&limit=101"  # not cached
    return names_of((await regions.send(region, "GET", path))["entries"])


async def ranked_board(regions, board, players):
    await regions.board(board)
    await regions.play("a", board, {member: 99 - at for at, member in enumerate(players)})


async def test_later_rename_wins_across_a_partition_and_survives_a_flush(regions):
    first, second = players = both_shards("p")
    await ranked_board(regions, "cut", players)
    await settled(regions.ring)
    async with regions.parted("a"):
        await rename(regions, "a", {first: "Early", second: "Early"}, at=1_000)
        await rename(regions, "b", {first: "n" * 256}, at=2_000, data="d" * 1021)
        await regions.send("b", "DELETE", f"/v1/profiles/{second}?at=2000")
        shown = partial(page_names, regions, "a", "cut")
        await eventually(shown, equals=dict.fromkeys(players, "Early"))
    for _ in ("replicated", "rebuilt"):
        for region in "ab":
            assert await page_names(regions, region, "cut") == {first: "n" * 256, second: None}
        await regions.flush()
        await settled(regions.ring)


async def test_final_standings_show_current_names_under_one_hash_until_erasure(regions, tmp_path):
    first, second = players = both_shards("finalist")
    await ranked_board(regions, "cup", players)
    await rename(regions, "a", {first: "Before", second: "Secret Name"})
    await settled(regions.ring)
    day = await regions.next_day()
    final = await regions.final("b", "cup", day, "profiles=true")
    assert names_of(final["entries"]) == {first: "Before", second: "Secret Name"}
    _, own = await regions.get("b", "cup", "previous:day", f"final/{second}", "profiles=true")
    assert names_of([own]) == {second: "Secret Name"}
    await rename(regions, "a", {first: "=After"})
    await regions.send("a", "DELETE", f"/v1/members/{second}")

    async def purged():
        return (await regions.send("a", "GET", f"/v1/members/{second}"))["purged"]

    await eventually(purged)
    await settled(regions.ring)
    digest = final["certificate"]["hash"]
    url = f"{regions.ring['b'].url}/v1/boards/cup/windows/{day}/final?profiles=true"
    async with regions.session.get(url, headers={"If-None-Match": f'"{digest}"'}) as response:
        final = await response.json()
    assert names_of(final["entries"]) == {first: "=After", None: None}
    assert final["certificate"]["hash"] == digest
    for region in "ab":
        assert await regions.traces_of(region, "Secret Name") == []
        async with Redis.from_url(regions.ring[region].redis_url) as redis:
            assert not await redis.hexists(profile_keys(1).served, second)
    assert (await regions.get("b", "cup", day, query="profiles=true&format=jsonl"))[0] == 400
    cli, output = Cli(regions.ring["b"]), tmp_path / "final.csv"
    assert "=After" in await cli.says("final", "cup", day, "--profiles")
    export = ("board", "export", "cup", "--window", day, "--output", output)
    await cli.says(*export, "--final", "--profiles")
    assert [row["name"] for row in read_csv(output)] == ["'=After"]


async def test_client_and_direct_reader_return_the_same_profiles(regions):
    players = both_shards("c", 2)
    await ranked_board(regions, "sdk", players)
    expected = [Profile("Ann", {"level": 3}), None, Profile("Name"), None]
    agent = regions.ring["a"]
    async with (
        AsyncClient(agent.url, timeout_s=60, after_s=30) as game,
        AsyncReader(agent.redis_url) as reader,
    ):
        await game.request("DELETE", "/v1/members/erased")
        await settled(regions.ring)
        others = {f"other{number}": "Other" for number in range(300)}
        summary = await game.set_profiles(others | dict.fromkeys([*players[1:3], "erased"], "Name"))
        assert (summary.imported, [*summary.refused]) == (302, [302])
        assert isinstance(summary.refused[302], MemberErased)
        written = await game.set_profile(players[0], "Ann", {"level": 3})
        assert await game.profile(players[0], after=written) == expected[0]
        assert await game.profile(players[1], after=await game.delete_profile(players[1])) is None
        await settled(regions.ring)
        for source in (game, reader):
            options = {"window": "all", "profiles": True}
            top, among = (
                await source.top("sdk", **options),
                await source.among("sdk", players, **options),
            )
            rank = await source.rank("sdk", players[0], around=3, **options)
            for rows in (top, among, [rank, *rank.neighbors]):
                assert [row.profile for row in rows] == expected
        (friends,) = await game.read([{"board": "sdk", "members": players, **options}])
        assert [row.profile for row in friends] == expected
        pages = game.pages("sdk", limit=3, **options)
        assert [row.profile async for page in pages for row in page] == expected
        stream = game.live("sdk", **options)
        assert [row.profile for row in await anext(stream)] == expected
        await stream.aclose()
        process_faults.pause(regions.ring, "a")
        try:
            async with Redis.from_url(agent.redis_url) as redis:
                await redis.unlink(profile_keys(1).served)
            with pytest.raises(Rebuilding):
                await reader.top("sdk", **options)
        finally:
            process_faults.resume(regions.ring, "a")
        assert [row.profile for row in await game.among("sdk", players, **options)] == expected


def read_csv(path):
    with path.open(encoding="utf-8-sig", newline="") as file:
        return [*csv.DictReader(file)]


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
async def test_hostile_names_stay_text_through_import_terminal_and_export(
    regions, tmp_path, suffix
):
    players, cli = both_shards(suffix, 2), Cli(regions.ring["a"])
    await ranked_board(regions, suffix, players)
    rows = [
        {"member": m, "name": n, "data": {"x": ";"}} for m, n in zip(players, HOSTILE, strict=True)
    ]
    source, output = tmp_path / "names.json", tmp_path / f"out.{suffix}"
    source.write_text(json.dumps([*rows, {"member": "bad", "name": "n" * 257}]))
    assert "name: 257 bytes" in await cli.fails("profile", "import", source)
    for empty in ("", "[]"):
        source.write_text(empty)
        assert "contains no rows" in await cli.fails("profile", "import", source)
    source.write_text(json.dumps(rows))
    await cli.says("profile", "import", source, "--dry-run")
    assert "unknown_profile" in await cli.fails("profile", "show", players[0])
    assert (await cli.answers("profile", "import", source))["changed"] == 4
    await settled(regions.ring)
    for command in (("top", suffix), ("rank", suffix, players[0]), ("among", suffix, *players)):
        text = await cli.says(*command, "--window", "all", "--profiles")
        assert "\\x1b[2Jgone" in text
    assert "\\x1b[2Jgone" in await cli.says("profile", "show", players[1])
    exported = (await cli.answers("profile", "export", "--output", output))["rows"]
    again = await cli.answers("profile", "import", output)
    assert (again["unchanged"], again["changed"]) == (exported, 0)
    await cli.says("board", "export", suffix, "--output", output, "--profiles")
    if suffix == "csv":
        assert [row["name"] for row in read_csv(output)] == ["'=1+1", *HOSTILE[1:3], "' pad"]
    else:
        assert [json.loads(line)["name"] for line in output.read_text().splitlines()] == HOSTILE


async def test_cli_streams_and_pages_groups(regions, monkeypatch):
    cli, clans = Cli(regions.ring["a"]), {"g1": "it's $HOME", "g2": "z"}
    await regions.board("clans", groups=[{"name": "clan"}])
    await rename(regions, "a", {"g1": "First", "g2": "Second"})
    for member, clan in clans.items():
        await cli.says("add", "clans", member, 1, "--group", f"clan:{clan}")
    await settled(regions.ring)
    hint = (await cli.call("groups", "clans", "clan", "--limit", 1)).stderr
    assert hint.split("--after ")[1].strip() == shlex.quote(clans["g1"])
    show = Api.show

    def show_once(*arguments):
        show(*arguments)
        raise KeyboardInterrupt

    monkeypatch.setattr(Api, "show", show_once)
    page = await cli.answers("top", "clans", "--live", "--group", "clan:z", "--profiles")
    assert names_of(page["entries"]) == {"g2": "Second"}


async def test_import_from_a_redis_hash_keeps_later_renames(regions):
    cli, url = Cli(regions.ring["a"]), regions.ring["b"].redis_url
    async with Redis.from_url(url) as redis:
        await redis.hset("names", mapping={"r1": "Old", "r2": "Zoë"})
        await redis.hset("users", mapping={"r3": '{"name": "Cy", "level": 3}'})
        await redis.set("text", "x")
    assert "r1: New" in await cli.says("profile", "set", "r1", "New", "--data", "[1]")
    line = ("profile", "import", url, "--redis-key")
    summary = await cli.answers(*line, "names", "--at", "2020-01-01T00:00:00Z")
    assert (summary["changed"], summary["superseded"]) == (1, 1)
    await cli.says(*line, "users", "--redis-json")
    shown = [(await cli.says("profile", "show", member)).strip() for member in ("r1", "r2", "r3")]
    assert shown == ["r1: New [1]", "r2: Zoë", 'r3: Cy {"level": 3}']
    assert "JSON object" in await cli.fails(*line, "names", "--redis-json")
    assert "is not a hash" in await cli.fails(*line, "text")
    assert "at: " in await cli.fails(*line, "names", "--at", "yesterday")
    assert "profile deleted" in await cli.says("profile", "delete", "r2")


async def stored_profiles(regions, players):
    listed = (await regions.send("a", "GET", "/v1/profiles?limit=1000"))["profiles"]
    profiles = {row["member"]: (row["name"], row["data"]) for row in listed}
    return [profiles.get(member) for member in players]


async def test_import_changes_data_only_if_the_source_has_it(regions, tmp_path):
    first, second = players = both_shards("avatar")
    cli, file, avatar = Cli(regions.ring["a"]), tmp_path / "names", {"avatar": "fox.png"}
    await rename(regions, "a", dict.fromkeys(players, "Old"), data=avatar)
    for name, header, end, options in (("A", ",data", ",1", ["--no-data"]), ("B", "", "", [])):
        file.write_text(f"member,name{header}\n" + "".join(f"{m},{name}{end}\n" for m in players))
        for changed in (2, 0):
            assert (await cli.answers("profile", "import", file, *options))["changed"] == changed
        assert await stored_profiles(regions, players) == [(name, avatar)] * 2
    rows = [{"member": first, "name": "C"}, {"member": second, "name": "C", "data": None}]
    file.write_text(json.dumps(rows))
    await cli.says("profile", "import", file)
    assert await stored_profiles(regions, players) == [("C", avatar), ("C", None)]


async def test_rows_without_a_name_are_counted_and_skipped(regions, tmp_path):
    cli, file = Cli(regions.ring["a"]), tmp_path / "names.csv"
    players = [f"unnamed{number}" for number in range(6)]
    names = ["NULL", "\\N", "", " ", "'-'", '"Ace']
    file.write_text("member\tname\n" + "".join(map("{}\t{}\n".format, players, names)))
    assert "--quotes literal" in await cli.fails("profile", "import", file)
    summary = await cli.answers("profile", "import", file, "--quotes=literal")
    assert (summary["changed"], summary["unnamed"]) == (2, 4)
    assert await stored_profiles(regions, players) == [None] * 4 + [("'-'", None), ('"Ace', None)]
    file.write_bytes(b"\xef\xbb\xbfmember,name,data\r\nunnamed0,NULL,\r\n")  # an export
    assert (await cli.answers("profile", "import", file))["unnamed"] == 0
    assert await stored_profiles(regions, players[:1]) == [("NULL", None)]


async def test_name_field_of_a_redis_hash_can_be_selected(regions):
    cli, url = Cli(regions.ring["a"]), regions.ring["b"].redis_url
    users = {"nick1": '{"nick": "Ace", "level": 3}', "nick2": '{"nick": null}', "nick3": ""}
    users |= {"nick4": '{"nick": "NULL"}', "nick5": '{"nick": " "}'}
    async with Redis.from_url(url) as redis:
        await redis.hset("nicks", mapping=users)
    command = ("profile", "import", url, "--redis-key=nicks", "--redis-json")
    assert "--name-column" in await cli.fails(*command)
    assert (await cli.answers(*command, "--name-column=nick"))["unnamed"] == 4
    assert await stored_profiles(regions, users) == [("Ace", {"level": 3}), *[None] * 4]


async def test_table_shows_rows_with_and_without_data(regions):
    await regions.board("laps", rule="best")
    entries = [{"member": "ann", "score": 2, "data": "kart"}, {"member": "bob", "score": 1}]
    await regions.send("a", "POST", "/v1/boards/laps/entries", {"entries": entries})
    await settled(regions.ring)
    *_, ann, bob = (await Cli(regions.ring["a"]).says("top", "laps")).splitlines()
    assert (ann.split()[-1], bob.split()[1]) == ('"kart"', "bob")


async def test_audit_reports_and_repairs_a_wrong_profile_in_redis(regions):
    (member,), agent = members(1, 1, prefix="audited"), regions.ring["b"]
    await rename(regions, "b", {member: "Right"})
    await settled(regions.ring)
    async with Redis.from_url(agent.redis_url) as redis:
        read = partial(redis.hget, profile_keys(1).served, member)
        await eventually(read)
        await redis.hset(profile_keys(1).served, member, "wrong")
        audit = await Cli(agent).call("audit", "--repair", "--json")
        report = json.loads(audit.stdout)
        differences = [
            (each["board"], each["member"], each["mended"]) for each in report["differences"]
        ]
        assert differences == [("~profiles", member, True)]
        assert json.loads(await read())["name"] == "Right"


async def test_profiles_and_groups_survive_a_split_and_a_restore(tmp_path):
    names = {member: member.upper() for member in both_shards("s", 3)}
    rows = [{"member": member, "name": name} for member, name in names.items()]
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("eu",), settings=settings, ports={"eu": free_port(count=2)}) as ring,
    ):
        call, cli = partial(send, session, ring["eu"]), Cli(ring["eu"])

        async def shown():
            page = await cli.answers("top", "xp", "--group", "country:DE", "--profiles")
            return names_of(page["entries"])

        await call("POST", "/v1/profiles", {"profiles": rows})
        await cli.says("board", "define", "xp", "--rule", "sum", "--group", "country")
        entries = [{"member": member, "add": 1, "groups": {"country": "DE"}} for member in names]
        await call("POST", "/v1/boards/xp/entries", {"entries": entries})
        await settled(ring)
        await split(ring, "eu", 2)
        assert await shown() == names
        listed = (await send(session, ring["eu"], "GET", "/v1/profiles"))["profiles"]
        assert [(row["member"], row["name"]) for row in listed] == sorted(names.items())
        async with Redis.from_url(ring["eu"].redis_url) as redis:
            for shard in (0, 1):
                stored = {b"", *map(str.encode, members(shard, 3, prefix="s"))}

                async def fields(shard=shard):
                    return set(await redis.hkeys(profile_keys(shard).served))

                await eventually(fields, equals=stored)
        assert (await audited(session, ring["eu"].url))["found"] == 0

        backup = (tmp_path / "eu.backup", "--config", ring["eu"].config)
        await Cli().says("backup", *backup)
        moved, deleted, *_, renamed = names
        await cli.says("add", "xp", moved, 1, "--group", "country:FR")
        await cli.says("profile", "delete", deleted)
        await cli.says("profile", "set", renamed, "Later")
        await settled(ring)
        later = {member: name for member, name in names.items() if member != moved}
        assert await shown() == later | {deleted: None, renamed: "Later"}
        await ring.stop("eu")
        await Cli().says("restore", *backup)
        await ring.start("eu")
        await eventually(shown, equals=names, poll_s=0.1)
        async with AsyncReader(ring["eu"].redis_url) as reader:

            async def read_directly():
                with suppress(Rebuilding):
                    page = await reader.top("xp", group="country:DE", profiles=True)
                    return {row.member: row.profile and row.profile.name for row in page}

            await eventually(read_directly, equals=names)
