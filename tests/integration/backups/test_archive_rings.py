"""Agent processes archive what they acknowledge, and the manual's recipes read it."""

import asyncio
import hashlib
import json
import os
import shlex
import socket
import sys
import time
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count

import aiohttp
import duckdb
import msgpack
import pytest

from agent.archive.objects import HOUR_MS
from agent.archive.search import Gap, Search
from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups, ring_objects
from agent.entry import rfc3339, time_ms
from agent.limits import TIME_MS_MAX
from agent.store.backup import write_backup
from bench.local_reader import LocalReader
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import all_met, ask, members
from tests.integration.fixtures.projection_rig import valkey
from tests.integration.fixtures.regions_rig import SETTINGS, Regions, at, path
from tests.integration.fixtures.s3 import KEY_ID, SECRET, s3_environment, s3_server
from tests.unit.documents import fences, page, sections
from tests.waiting import eventually


class Game(Regions):
    """A ring whose first region is `eu`. Searches begin at `since`."""

    since = at()

    async def uploaded(self, **later):
        """Advance the clock, and wait until everything before is in the store."""
        before = self.now
        await self.set_clock(at(**later))

        async def waiting():
            return [gap for gap in await self.gaps(before) if gap["reason"] != "lost"]

        await eventually(waiting, equals=[], poll_s=0.3)

    async def gaps(self, to):
        options = "--from", self.since, "--to", to, "--json"
        result = await Cli(self.ring["eu"]).call("archive", "check", *options)
        gaps = json.loads(result.stdout)["gaps"]
        assert result.exit_code == bool(gaps)
        return gaps

    async def find(self, board, member, *fields):
        found = await Cli(self.ring["eu"]).answers(
            "archive", "find", board, member, "--from", self.since
        )
        return [tuple(row[field] for field in fields) for row in found["results"]]

    async def alarms(self):
        return await alarms_at(self.session, *self.ring["eu"].urls)

    async def backup(self):
        now_ms = time_ms(self.now, TIME_MS_MAX)
        file = self.ring.folder / f"{now_ms}.backup"
        for shard, database in enumerate(self.ring["eu"].databases):
            write_backup(database, file.with_name(f"{file.name}.{shard}"), now_ms)
        return file


@asynccontextmanager
async def running(store, names=("eu",), shards=1, tokens=None, redis_urls=None, day=0, **archive):
    settings = SETTINGS | {
        "ring": SETTINGS["ring"] | {"shards": shards},
        "backup": {"to": str(store), "every": "14d", "restore": ""},  # the store may be unavailable
        "archive": {"enabled": True, "every": "2s"} | archive,
        "auth": {"tokens_file": str(tokens)} if tokens else {},
    }
    headers = {"Authorization": "Bearer secret"} if tokens else None
    async with (
        LocalRing((), settings=settings, redis_urls=redis_urls) as ring,
        aiohttp.ClientSession(headers=headers) as session,
    ):
        for name in names:  # `start` would send no token
            agent = await ring.add(name, start=False)
            ring.launch(name)
            await eventually(partial(agent.why_not_ready, session), equals="")
        game = Game(ring, session)
        game.since = at(days=day)
        await game.set_clock(game.since)
        await all_met(session, ring)
        yield game


def stored(store, board, column):
    files = f"{store}/_archive/local/{board}/*/*.jsonl.zst"
    with duckdb.connect() as db:
        return sorted(row[0] for row in db.sql(f"SELECT {column} FROM '{files}'").fetchall())


async def test_the_guides_find_results_and_resend_the_good_ones(tmp_path, monkeypatch):
    tokens, digest = tmp_path / "tokens.toml", hashlib.sha256(b"secret").hexdigest()
    tokens.write_text(
        f'[[token]]\nname = "backend"\nsha256 = "{digest}"\nscopes = ["read", "write", "admin"]'
    )
    monkeypatch.setenv("TALLYRING_TOKEN", "secret")
    (bob,), (cy,) = members(0, 1), members(1, 1)
    async with (
        valkey(tmp_path / "redis") as redis,
        running(tmp_path, ("eu", "us"), 2, tokens, {"eu": redis.url}) as game,
        LocalReader(game.ring["eu"]) as reader,
    ):
        cli, entries = Cli(reader), path("boards", "arcade", "entries")

        async def play(minutes, url, member, score, build=417, **fields):
            await game.set_clock(at(hours=2, minutes=minutes))
            entry = {"member": member, "score": score, "data": build and {"build": build}, **fields}
            assert (await ask(game.session, "POST", url + entries, entry))[0] == 200

        async def shows(scores):
            async def shown():
                pages = [await game.page_of(name, "arcade") for name in game.running]
                return [{it["member"]: it["score"] for it in each["entries"]} for each in pages]

            await eventually(shown, equals=[scores, scores])

        def local(fence):
            return fence.body.replace("s3://bucket/prefix", str(tmp_path)).replace(
                "/RING", "/local"
            )

        us = game.ring["us"].url
        await game.define("arcade", "eu", rule="best")
        await play(-5, reader.url, "ann", 42, key="match-1")
        await game.set_clock(at(hours=2))
        start = await game.backup()
        await play(10, us, "ann", 999_999, 418, key="match-2")
        await play(20, reader.url, "ann", 60, key="match-3")
        await play(21, us, "ann", 60, key="match-3")
        await play(30, us, bob, 7, None)
        await play(31, us, cy, 888_888, 418)
        await play(32, us, "eve", 5)
        await shows({"ann": 999_999, cy: 888_888, bob: 7, "eve": 5})
        await game.set_clock(at(hours=3))
        end = await game.backup()
        await play(70, reader.url, cy, 9)
        await game.send("eu", "DELETE", path("members", "eve"))
        await cli.says("board", "rewind", "arcade", "--from", start, "--to", end)
        await shows({"ann": 42})
        await game.uploaded(hours=4)

        section = sections(page("docs/guides/corrections.md"), 2)["Archive every result"]
        _, find, output, query, secret, check, resend = fences(section)
        assert (await cli.says(*shlex.split(find.body)[1:])).strip() == output.body.strip()
        assert "complete" in await cli.says(*shlex.split(check.body)[1:])
        with duckdb.connect() as db:
            assert db.sql(local(query)).fetchall() == [("backend", 8, 0)]
            assert len(db.extract_statements(secret.body)) == 1  # running it loads an extension
        assert await game.find("arcade", "eve") == []
        assert "eve" in stored(tmp_path, "arcade", "member")

        monkeypatch.setenv("TALLYRING_URL", reader.url)
        script = local(resend)
        now_s = time_ms(game.now, TIME_MS_MAX) / 1_000
        script = script.replace("token=", f"clock=lambda: {now_s}, token=")
        for _ in range(2):
            await run_script(script)
            await shows({"ann": 60, cy: 9, bob: 7})
        await resend_after_a_sign_in(game, cli, script, shows, {cy: 9, bob: 7})


async def run_script(script):
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", script)
    assert await process.wait() == 0


async def resend_after_a_sign_in(game, cli, script, shows, others):
    await cli.says("merge", "ann", "--into=amy")
    assert await game.find("arcade", "amy") == []  # the archive keeps the guest's ID
    await run_script(script)
    await shows({"ann": 60, "amy": 60} | others)
    await cli.says("merge", "ann", "--into=amy")
    await shows({"amy": 60} | others)


@pytest.mark.parametrize("shards", [1, 2])
async def test_every_acknowledged_entry_survives_kills(tmp_path, shards):
    acknowledged, keys = set(), map("key-{}".format, count())
    async with running(tmp_path, shards=shards, every="1h") as game:
        await game.define("xp", "eu", rule="sum")

        async def write(size):
            with suppress(aiohttp.ClientError):
                while True:
                    batch = [
                        {"member": f"m{number}", "add": 1, "key": next(keys), "at": at()}
                        for number in range(size)
                    ]
                    url = game.ring["eu"].url + path("boards", "xp", "entries")
                    status, body = await ask(game.session, "POST", url, {"entries": batch})
                    if status == 200:
                        outcomes = zip(batch, body["entries"], strict=True)
                        acknowledged.update(sent["key"] for sent, result in outcomes if result)

        for total in (6_000, 18_000):
            async with asyncio.TaskGroup() as writers:
                for size in (1, 1, 50, 2_500):
                    writers.create_task(write(size))
                await eventually(lambda total=total: len(acknowledged) > total)
                await game.kill("eu")
            assert any(game.ring["eu"].data_dir.glob("archive/*/*.spool1"))
            await game.start("eu")
        await eventually(lambda: game.metric("eu", "tallyring_archive_spool_bytes"), equals=0)
        assert "lost" not in {gap["reason"] for gap in await game.gaps(at())}
    archived = stored(tmp_path, "xp", "key")
    assert acknowledged <= set(archived)
    assert len(archived) == len(set(archived))


async def test_every_kind_of_accepted_entry_is_archived_and_no_other(tmp_path):
    async with running(tmp_path, shards=2) as game:
        season = {"name": "season:1", "start": at(days=5), "end": at(days=6)}
        await game.define("later", "eu", rule="sum", windows=[season])
        assert await game.find("counters", "visits") == []
        await game.define("laps", "eu", rule="latest", decimals=2, groups=[{"name": "clan"}])
        for rule in ("sum", "distinct", "unique", "trend"):
            await game.define(rule, "eu", rule=rule, members="players")
        keyed = {"board": "sum", "add": 3, "key": "k\x1b[2J", "at": at(minutes=-1)}
        for member in (*members(0, 1), *members(1, 1)):
            entries = [
                {"board": "sum", "score": 1},
                keyed,
                keyed,
                {"board": "sum", "add": 4},
                {"board": "later", "add": 1, "skip_closed": True},
                {"board": "laps", "score": 1, "data": b"binary"},
                {"board": "laps", "score": 61.25, "data": {"car": ["é", 2**64 - 1]}},
                {"board": "laps", "groups": {"clan": "red"}},
                {"board": "distinct", "actor": "eve"},
                {"board": "unique", "actor": "bob"},
                {"board": "trend", "add": 2},
            ]
            async with game.session.post(
                f"{game.ring['eu'].url}/v1/entries?partial=true",
                data=msgpack.packb({"entries": [each | {"member": member} for each in entries]}),
                headers={"Content-Type": "application/msgpack", "Accept": "application/json"},
            ) as response:
                assert [each["index"] for each in (await response.json())["refused"]] == [0, 5]
            await game.refuses("eu", "sum", member=member, add=0.5)
            await game.write("eu", "distinct", member=member, actor="bob", present=False)
            await game.send("eu", "POST", path("counters", member), {"by": -2})
        await game.send("eu", "DELETE", path("members", "eve"))
        await game.uploaded(minutes=1)
        for member in (*members(0, 1), *members(1, 1)):
            assert await game.find("sum", member, "add", "at") == [(3, keyed["at"]), (4, None)]
            assert await game.find("later", member) == []
            assert await game.find("laps", member, "score", "data", "groups") == [
                (61.25, {"car": ["é", 2**64 - 1]}, None),
                (None, None, {"clan": "red"}),
            ]
            assert await game.find("distinct", member, "actor", "present") == [("bob", False)]
            assert await game.find("unique", member, "actor") == [("bob",)]
            assert await game.find("trend", member, "add") == [(2,)]
            assert await game.find("counters", member, "add", "token") == [(-2, "loopback")]
        assert stored(tmp_path, "sum", "count(counted_at)") == [2]

        cli = Cli(game.ring["eu"])
        text = await cli.says("archive", "find", "sum", member)
        assert r"k\x1b[2J" in text
        assert text.count("warning: results of eu") == 1
        for field, arguments in (
            ("BOARD", ("../x", "ann")),
            ("MEMBER", ("sum", "a" * 257)),
            ("--to", ("sum", "ann", "--to", "yesterday")),
            ("--from", ("sum", "ann", "--from", at(days=1))),
        ):
            assert f"error: {field}: " in await cli.fails("archive", "find", *arguments)
        assert "unknown_board" in await cli.fails("archive", "find", "lapz", "ann")


async def test_an_outage_fills_the_spool_and_leaves_a_recorded_gap(tmp_path):
    store = tmp_path / "store"
    store.touch()
    async with running(store, spool_bytes_max=1) as game:
        await game.define("xp", "eu", rule="sum")
        await game.write("eu", "xp", member="ann", add=1)
        async with following_advice("archive", "restore access to backup.to", game.alarms):
            assert "archive_gap" not in (await game.alarms()).names
            await game.set_clock(at(minutes=1))
            assert (await game.write("eu", "xp", member="ann", add=2))["score"] == {"all": 3}
            assert "entries without archiving" in str((await game.alarms()).messages)
            await game.set_clock(at(minutes=2))
            store.unlink()
        await game.write("eu", "xp", member="ann", add=4)
        await game.uploaded(minutes=3)
        assert await game.find("xp", "ann", "add") == [(1,), (4,)]
        async with following_advice("archive_gap", "ends a day after the gap", game.alarms):
            assert await game.gaps(at(minutes=2)) == [
                {"agent": "eu", "shard": 0, "from": at(), "to": at(minutes=2), "reason": "lost"}
            ]
            await game.set_clock(at(hours=25))


async def test_a_store_that_never_responds_blocks_neither_writes_nor_a_stop():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        with s3_environment(f"http://127.0.0.1:{server.getsockname()[1]}"):
            async with running("s3://bucket") as game:
                loop, request, connections = asyncio.get_running_loop(), b"", []
                while b"_coverage" not in request:
                    connections.append((await loop.sock_accept(server))[0])
                    request = await loop.sock_recv(connections[-1], 4_096)
                await game.send("eu", "POST", path("counters", "visits"), {"by": 1})
                assert await game.metric("eu", "tallyring_archive_spool_bytes") > 0
                assert await game.ring.stop("eu") == 0
                for connection in connections:
                    connection.close()


async def test_an_agent_uploads_before_it_leaves(tmp_path):
    async with running(tmp_path, ("eu", "us"), every="1h") as game:
        await game.send("us", "POST", path("counters", "visits"), {"by": 5})
        await Cli(game.ring["us"]).says("ring", "leave")
        assert await game.find("counters", "visits", "add", "agent") == [(5, "us")]
        assert {gap["agent"] for gap in await game.gaps(at(hours=1))} == {"eu"}


@pytest.mark.parametrize("shards", [1, 2])
async def test_a_clean_stop_uploads_the_spool(tmp_path, shards):
    async with running(tmp_path, shards=shards, every="1h") as game:
        await eventually(lambda: len([*tmp_path.rglob("_coverage/*.json")]), equals=shards)
        names = sorted([*members(0, 1), *members(1, 1)])
        for name in names:
            await game.send("eu", "POST", path("counters", name), {"by": 1})
        assert await game.ring.stop("eu") == 0
        assert not any(game.ring["eu"].data_dir.glob("archive/*/*.spool1"))
    assert stored(tmp_path, "counters", "member") == names


@pytest.mark.parametrize(("shards", "command"), [(1, "leave"), (2, "remove")])
async def test_the_gap_of_an_agent_that_never_uploaded_outlasts_it(tmp_path, shards, command):
    async with running(tmp_path, shards=shards) as game:
        us = await game.ring.add("us", start=False)
        us.settings["archive"] = {"enabled": False}
        us.write_config()
        await game.start("us")
        await all_met(game.session, game.ring)
        await game.set_clock(at(minutes=1))
        await game.send("us", "POST", path("counters", "visits"), {"by": 5})
        if command == "leave":
            await Cli(us).says("ring", "leave")
        else:
            await game.kill("us")
            await Cli(game.ring["eu"]).says("ring", "remove", "us", "--force")

        async def gaps_of_us():
            gaps = await game.gaps(at(hours=1))
            return [(gap["shard"], gap["from"], gap["to"]) for gap in gaps if gap["agent"] == "us"]

        expected = [(shard, at(), at(minutes=1)) for shard in range(shards)]
        await eventually(gaps_of_us, equals=expected, poll_s=0.3)


async def test_results_in_s3_expire_and_stay_reported_as_expired(tmp_path):
    first_day = -1_000  # the store's clock is real, and nothing expires ahead of it
    with s3_server(tmp_path, "_archive") as url:
        async with running(url, day=first_day, keep="7d") as game:
            for day in (1, 2):
                await game.send("eu", "POST", path("counters", "visits"), {"by": day})
                await game.uploaded(days=first_day + day)
            assert await game.find("counters", "visits", "add") == [(1,), (2,)]
            bucket = Bucket(url)
            assert all(key.startswith("local/") for key in ring_objects(bucket, None))
            await game.set_clock(at(days=first_day + 7, hours=1))
            await eventually(lambda: len(bucket.objects("_archive/local/counters")), equals=1)
            await game.ring.stop("eu")
            game.ring["eu"].settings["archive"] = {"enabled": True, "keep": "90d"}
            game.ring["eu"].write_config()
            await game.start("eu")
            assert await game.find("counters", "visits", "add") == [(2,)]
            (gap,) = await game.gaps(at(days=first_day + 1))
            assert (gap["reason"], gap["to"]) == ("expired", at(days=first_day, hours=1))


async def test_commands_read_the_keys_beside_the_configuration(tmp_path, monkeypatch):
    with s3_server(tmp_path, "_journal", "_archive") as url:
        async with running(url) as game:
            agent = game.ring["eu"]
            await game.define("xp", "eu", rule="sum")
            await game.write("eu", "xp", member="ann", add=5)
            await game.uploaded(minutes=1)
            await eventually(lambda: complete_backups(Bucket(url).objects("local")), poll_s=0.2)

            keys = f"AWS_ACCESS_KEY_ID={KEY_ID}\nAWS_SECRET_ACCESS_KEY='{SECRET}'\n"
            agent.config.with_name("backup.env").write_text(keys)
            monkeypatch.delenv("AWS_ACCESS_KEY_ID")
            monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
            # Without keys, the library must not turn to a cloud's metadata service.
            monkeypatch.setenv("AWS_METADATA_ENDPOINT", os.environ["AWS_ENDPOINT_URL"])
            cli, config = Cli(agent), ("--config", agent.config)
            found = await cli.answers("archive", "find", "xp", "ann", "--from", at(), *config)
            assert [row["add"] for row in found["results"]] == [5]
            await cli.says("archive", "check", "--from", at(), "--to", at(seconds=1), *config)
            backed_up_at = rfc3339(time.time_ns() // 1_000_000)  # backups use the system's clock
            await game.set_clock(backed_up_at)
            await cli.says("board", "rewind", "xp", "--from", backed_up_at, "--dry-run", *config)
            assert "AWS_ACCESS_KEY_ID" not in os.environ


async def test_an_upload_with_a_clock_that_is_ahead_does_not_cover_the_future(tmp_path):
    settings = {
        "agent": {"clock_shift_ms": 2 * HOUR_MS},
        "backup": {"to": str(tmp_path), "every": "14d"},
        "archive": {"enabled": True, "every": "1h"},
    }
    async with LocalRing(("eu",), settings=settings) as ring:
        await eventually(lambda: any(tmp_path.rglob("_coverage/eu.0.json")))
        ring.kill("eu")
    now_ms = time.time_ns() // 1_000_000
    period = now_ms + HOUR_MS // 2, now_ms + HOUR_MS
    gaps = Search([Bucket(str(tmp_path))], "local", *period).gaps(
        [("eu", 0)], [], now_ms + 3 * HOUR_MS
    )
    assert Gap("eu", 0, *period, "not_uploaded") in gaps
