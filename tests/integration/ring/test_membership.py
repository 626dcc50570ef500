"""Agents join, leave, move, are removed and change the secret while clients write."""

from __future__ import annotations

import asyncio
import os
from functools import partial
from pathlib import Path

import aiohttp
from redis import Redis

from agent.gossip.ring_secret import name_of_secret, read_secrets
from bench import process_faults
from cluster.local_ring.agent import AgentProcess, LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.alarms import following_advice
from tests.chaos import disks
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    alarm_reader,
    all_met,
    answer,
    define,
    member_of,
    metric,
    never_dips,
    refused_start,
    ring_of,
    scores,
    send,
    serves,
    show,
    writing,
)
from tests.waiting import eventually

EXIT_S = 15.0


async def test_an_agent_joins_while_a_member_is_down(session: aiohttp.ClientSession) -> None:
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 1)
        await add(session, ring["b"], "m", 10)
        await show(session, ring, {"m": 11})
        ring.kill("b")
        new = await ring.add("c", start=False)
        new.config.unlink()
        owner = 65534 if os.geteuid() == 0 else os.getuid()
        os.chown(new.config.parent, owner, -1)
        line = [
            *("add", "c", "--seed", ring["a"].url, "--region", "c", "--ring", "local"),
            *("--secret-file", str(ring.folder / "ring.secret"), "--config", str(new.config)),
            *("--listen", f"127.0.0.1:{new.port}", "--data-dir", str(new.data_dir)),
        ]

        async def said_down() -> bool:
            said = await Cli().says("ring", *line, "--dry-run")
            return "b is unreachable" in said and "recovers or is removed" in said

        await eventually(said_down)
        assert not new.config.exists()
        assert "already" in await Cli().fails("ring", *line[:1], "a", *line[2:])
        wrong = ring.folder / "wrong.secret"
        wrong.write_text("not the secret of this ring")
        other = [str(wrong) if each.endswith("ring.secret") else each for each in line]
        assert "--secret-file" in await Cli().fails("ring", *other)
        assert f"agent --config {new.config}" in await Cli().says("ring", *line)
        assert new.config.stat().st_uid == owner, "the agent's user can read it"
        assert "already exists" in await Cli().fails("ring", *line)
        await ring.start("c")
        await serves(session, new, "b")
        await add(session, new, "m", 100)
        await eventually(partial(scores, session, new), equals={"m": 111})
        me = (await ring_of(session, new))["identity"]
        assert (me["complete"], me["unread"]) == (False, ["b"])
        shown = await send(session, new, "GET", "/v1/counters/x")
        assert shown["as_of"]["c"] is None
        await ring.start("b")
        await all_met(session, ring)
        await show(session, ring, {"m": 111})


async def test_an_agent_leaves_under_continuous_writes_and_nothing_is_lost(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b", "c"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        stay = [ring["b"], ring["c"]]
        dry = await Cli(ring["a"]).says("ring", "leave", "--dry-run")
        assert "Nothing was changed" in dry
        async with writing(session, ring.agents.values()) as done, never_dips(session, stay):

            async def under_way() -> bool:
                return all(done.acknowledged.get(name, 0) > 30 for name in "abc")

            await eventually(under_way)
            assert "has left the ring" in await Cli(ring["a"]).says("ring", "leave")
            process = ring["a"].process
            assert process is not None
            assert await asyncio.to_thread(process.wait, EXIT_S) == 0
            ring["a"].process = None
        if "a" in done.refused:
            assert done.refused["a"]["code"] == "leaving"
        for agent in stay:
            await eventually(partial(scores, session, agent), equals={"m": done.total})
            gone = await member_of(session, agent, "a")
            assert gone is not None
            assert gone["status"] == "removed"
        assert "removed" in await refused_start(ring, "a")


def start_only(agent: LocalAgent) -> AgentProcess:
    """Start an agent and do not wait until it is ready."""
    agent.process = AgentProcess(agent.config, agent.log)
    return agent.process


async def test_leaving_waits_for_who_is_away_and_goes_on_after_a_restart(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        process_faults.pause(ring, "b")
        await add(session, ring["a"], "m", 5)
        late = await Cli(ring["a"]).call("ring", "leave", "--wait", "0")
        assert late.exit_code == 1
        assert "waiting for b" in late.stderr
        status, problem = await answer(session, ring["a"], "POST", "/v1/counters/x", {"by": 1})
        assert (status, problem["code"], problem["definite"]) == (409, "leaving", True)
        assert await metric(session, ring["a"], "tallyring_leaving_waits") == 1
        ring.kill("a")
        process = start_only(ring["a"])  # it is never ready: it takes no writes

        async def drains() -> bool:
            try:
                shown = await ring_of(session, ring["a"])
            except aiohttp.ClientError:
                return False
            return bool(shown["leaving"]["phase"] == "draining")

        await eventually(drains)
        ready, reasons = await answer(session, ring["a"], "GET", "/readyz")
        assert ready == 503
        assert any("leaving" in reason for reason in reasons["reasons"])
        process_faults.resume(ring, "b")
        assert await asyncio.to_thread(process.wait, EXIT_S) == 0
        ring["a"].process = None
        await eventually(partial(scores, session, ring["b"]), equals={"m": 5})
        assert "only remaining agent" in await Cli(ring["b"]).fails("ring", "leave", "--dry-run")


async def test_a_removed_agent_stays_counted_and_changes_nothing_when_it_returns(
    session: aiohttp.ClientSession,
) -> None:
    """It was cut off with a write that nobody else has; then it is removed; then the cut heals."""
    async with LocalRing(("a", "b", "c"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        for number, name in enumerate("abc"):
            await add(session, ring[name], "m", 10**number)
        await show(session, ring, {"m": 111})
        await all_met(session, ring)
        assert "was reachable" in await Cli(ring["a"]).fails("ring", "remove", "b")
        assert "cannot remove itself" in await Cli(ring["a"]).fails("ring", "remove", "a")
        assert "no agent" in await Cli(ring["a"]).fails("ring", "remove", "nobody")
        stay = [ring["a"], ring["c"]]
        async with never_dips(session, stay) as seen:
            ring.cut_off("b")
            await add(session, ring["b"], "m", 5_000)
            await add(session, ring["b"], "lonely", 1)
            dry = await Cli(ring["a"]).says("ring", "remove", "b", "--force", "--dry-run")
            assert "still count in every region" in dry
            assert "last reached" in dry
            assert "Nothing was changed" in dry
            member = await member_of(session, ring["a"], "b")
            assert member is not None
            assert member["status"] == "active"
            assert "agents have confirmed" in await Cli(ring["a"]).says(
                "ring", "remove", "b", "--force"
            )
            await eventually(lambda: ring.refused[1] > 0)
            ring.heal()

            async def knows() -> bool:
                body = {"by": 1}
                status, problem = await answer(session, ring["b"], "POST", "/v1/counters/x", body)
                assert status in (200, 403)
                return status == 403 and bool(problem["code"] == "removed" and problem["hint"])

            await eventually(knows)
            ready, reasons = await answer(session, ring["b"], "GET", "/readyz")
            assert ready == 503
            assert any("removed" in reason for reason in reasons["reasons"])
            status = await Cli(ring["b"]).call("ring", "status")
            assert status.exit_code == 1
            assert "removed" in status.output
            assert await metric(session, ring["b"], 'tallyring_alarm_raised{alarm="removed"}') == 1
            await ring.stop("b")
            assert "reseed" in await refused_start(ring, "b")
            for agent in stay:
                with Redis.from_url(agent.redis_url) as server:
                    await asyncio.to_thread(server.flushall)
            for agent in stay:
                await eventually(partial(scores, session, agent), equals={"m": 111})
            await add(session, ring["c"], "m", 1_000)
            for agent in stay:
                await eventually(partial(scores, session, agent), equals={"m": 1_111})
        assert set(seen) == {"a", "c"}
        kept = await member_of(session, ring["c"], "b")
        assert kept is not None
        assert kept["status"] == "removed"


async def test_removed_agent_is_replaced_without_losing_its_unreplicated_writes(session):
    async with LocalRing(("a", "b"), links=True, settings=SETTINGS) as ring:
        a, b = ring["a"], ring["b"]
        await define(session, ring, SUM)
        await add(session, b, "m", 1)
        await show(session, ring, {"m": 1})
        await all_met(session, ring)
        ring.cut_off("b")
        await add(session, b, "m", 20)
        await Cli(a).says("ring", "remove", "b", "--force")
        ring.heal()
        advice = (
            "stop it, recover its unreplicated data with 'tallyring import --quarantine' at another"
            " agent, then reseed it with an empty data_dir and a new name"
        )
        async with following_advice("removed", advice, alarm_reader(session, b)):
            await ring.stop("b")
            for database in b.databases:
                await Cli(a).says("import", "--quarantine", database)
            disks.empty(b)
            b.name = "b2"
            ring.change("b", "agent", "name", b.name)
            await ring.start("b")
        await add(session, b, "m", 300)
        await show(session, ring, {"m": 321})


async def test_a_removal_waits_for_every_active_member(session: aiohttp.ClientSession) -> None:
    async with LocalRing(("a", "b", "c"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        ring.kill("b")
        process_faults.pause(ring, "c")
        late = await Cli(ring["a"]).call("ring", "remove", "b", "--force", "--wait", "0.5")
        assert late.exit_code == 1
        assert "not yet confirmed by c" in late.stderr
        shown = await member_of(session, ring["a"], "b")
        assert shown is not None
        assert (shown["status"], shown["unconfirmed"]) == ("removed", ["c"])
        process_faults.resume(ring, "c")
        again = await Cli(ring["a"]).says("ring", "remove", "b")
        assert again.startswith("b was already removed\nb was removed"), again
        done = await Cli(ring["a"]).answers("ring", "remove", "b")
        assert (done["status"], done["waits_for"]) == ("removed", [])
        assert "removed" in await refused_start(ring, "b")


async def test_an_agent_is_readdressed(session: aiohttp.ClientSession) -> None:
    async with LocalRing(("a", "b"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        direct = ring["b"].url
        taken = await Cli(ring["a"]).fails("ring", "readdress", "b", ring["a"].advertise)
        assert "is the URL of agent 'a'" in taken
        foreign = await Cli(ring["a"]).fails("ring", "readdress", "b", ring["a"].url)
        assert "agent 'a' responds" in foreign
        assert "not an http" in await Cli(ring["a"]).fails("ring", "readdress", "b", "nowhere")
        dry = await Cli(ring["a"]).says("ring", "readdress", "b", direct, "--dry-run")
        assert "agent 'b' responds" in dry
        assert "agents have confirmed" in await Cli(ring["a"]).says(
            "ring", "readdress", "b", direct
        )
        assert "nothing changes" in await Cli(ring["a"]).says("ring", "readdress", "b", direct)
        for agent in ring.agents.values():

            async def moved(name: str = agent.name) -> bool:
                member = await member_of(session, ring[name], "b")
                return member is not None and member["url"] == direct

            await eventually(moved)
        proxy = ring["b"].proxy
        assert proxy is not None
        proxy.cut(None)  # nobody reaches it where it was
        await add(session, ring["a"], "m", 3)
        await show(session, ring, {"m": 3})
        member = await member_of(session, ring["b"], "b")
        assert member is not None
        assert member["url"] == direct


def machine(ring: LocalRing, name: str) -> Path:
    """The file of secrets of one agent's machine."""
    return ring.folder / name / "ring.secret"


async def test_the_secret_is_rotated_under_writes_with_one_member_down(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing((), settings=SETTINGS) as ring:
        old = (ring.folder / "ring.secret").read_bytes()
        for name in "abc":
            await ring.add(name, start=False)
            machine(ring, name).write_bytes(old)
            ring.change(name, "ring", "secret_file", "ring.secret")
            await ring.start(name)
        await define(session, ring, SUM)
        await all_met(session, ring)
        ring.kill("c")

        async def step(name: str, what: str, *more: str) -> str:
            line = ("rotate-secret", "--secret-file", str(machine(ring, name)), "--step", what)
            return await Cli(ring[name]).says("ring", *line, *more)

        async with writing(session, [ring["a"], ring["b"]]) as done:
            assert "Nothing was changed" in await step("a", "add", "--dry-run")
            assert machine(ring, "a").read_bytes() == old
            await step("a", "add")
            new = machine(ring, "a").read_bytes().split()[-1]
            copy = ring.folder / "new.secret"
            copy.write_bytes(new)
            await step("b", "add", "--new-from", str(copy))
            name = name_of_secret(new)
            await step("a", "switch", "--to", name)
            file = machine(ring, "a")
            assert "Nothing was changed" in await step("b", "switch", "--to", name, "--dry-run")
            await step("b", "switch", "--to", name)

            async def dropped(name: str) -> bool:
                """Until the two have proven themselves with the new one to each other."""
                of = ("--secret-file", str(machine(ring, name)))
                result = await Cli(ring[name]).call("ring", "rotate-secret", *of, "--step", "drop")
                if result.exit_code == 1:
                    assert "not" in result.stderr
                    assert len(read_secrets(machine(ring, name))) == 2
                    return False
                assert "c is unreachable: install" in result.output
                return True

            for each in "ab":
                await eventually(partial(dropped, each))
            assert file.read_bytes().split() == machine(ring, "b").read_bytes().split() == [new]
            before = dict(done.acknowledged)

            async def goes_on() -> bool:
                return all(done.acknowledged[who] > before[who] + 20 for who in "ab")

            await eventually(goes_on)
        assert not done.refused
        for name in "ab":
            await eventually(partial(scores, session, ring[name]), equals={"m": done.total})
        await ring.start("c")  # with the old secret: nobody talks to it, and it says why

        async def shut_out() -> bool:
            status = await Cli(ring["c"]).call("ring", "status")
            return "unauthorized" in status.output

        await eventually(shut_out)
        machine(ring, "c").write_bytes(new)
        await show(session, ring, {"m": done.total})


async def test_a_secret_is_not_dropped_while_a_member_needs_it(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await all_met(session, ring)
        file = ring.folder / "a" / "ring.secret"
        file.write_bytes((ring.folder / "ring.secret").read_bytes())
        ring.change("a", "ring", "secret_file", "ring.secret")
        await ring.stop("a")
        await ring.start("a")
        line = ("rotate-secret", "--secret-file", str(file), "--step")
        assert "--step add first" in await Cli(ring["a"]).fails("ring", *line, "switch")
        for _ in range(2):  # a step that is given again changes nothing
            await Cli(ring["a"]).says("ring", *line, "add")
        new = read_secrets(file)[-1]
        for _ in range(2):
            await Cli(ring["a"]).says("ring", *line, "switch")
            assert read_secrets(file)[0] == new

        async def read_again() -> bool:
            return len((await ring_of(session, ring["a"]))["identity"]["secrets"]) == 2

        await eventually(read_again)
        await all_met(session, ring)
        assert "b: has not authenticated" in await Cli(ring["a"]).fails("ring", *line, "drop")
        assert len(read_secrets(file)) == 2
