"""production.md and add-a-region.md run from an installed wheel, and the ring survives faults."""

import asyncio
import os
import re
import shutil
import signal
import ssl
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count

import psutil
import pytest
from tallyring import AsyncClient, Client, Refused, TallyringError

from agent.config import READERS_PORT_OFFSET
from agent.service.tokens import CHECK_AGAIN_S
from tests.integration.docs.test_docs_install import wheel_environment
from tests.integration.docs.test_docs_recipes import scripts
from tests.integration.docs.test_docs_screen import DEFINE, SCREEN, WRITE
from tests.integration.fixtures.production_rig import BACKUPS, Workstation, installation
from tests.integration.fixtures.s3 import KEY_ID, SECRET, s3_server
from tests.unit.documents import fences, page
from tests.waiting import eventually, has_exited

GUIDE, ADDING = (fences(page(f"docs/operations/{it}.md")) for it in ("production", "add-a-region"))
PREPARE, INSTALL, CHECK, NEW_TOKEN, REVOKE = (fence.body for fence in GUIDE)
ADD, CHECK_ADDED, _ = (fence.body for fence in ADDING)
(RENEW,) = scripts("docs/operations/tls.md", "Renew certificates")
CREDENTIALS = PREPARE.splitlines(keepends=True)[0]


def test_two_regions_take_nine_commands():
    commands = PREPARE + INSTALL + CHECK
    assert len(commands.splitlines()) == 9
    assert not set(commands) & set(";&|<>")
    assert installation("eu") + installation("us") == INSTALL


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    return wheel_environment(tmp_path_factory)


@pytest.fixture
def bucket(tmp_path):
    with s3_server(tmp_path / "s3", "_journal", ring="production") as url:
        yield url


@pytest.fixture
async def operator(environment, tmp_path):
    operator = Workstation(tmp_path, environment)
    yield operator
    for machine in operator.machines.values():
        await machine.power_off()


class Game:
    """Game servers, and the totals of the writes that the ring has acknowledged."""

    def __init__(self, ring, output):
        self.ring, self.urls, self.totals = ring, client_urls(output), Counter()
        self.token = self.token_of("game")

    def token_of(self, name):
        return (self.ring / f"{name}.token").read_text().strip()

    def connect(self, urls, token=None, kind=AsyncClient):
        return kind(urls, token=token or self.token, ca_file=self.ring / "ca.pem", timeout_s=100)

    async def define(self):
        for url in self.urls:
            async with self.connect(url, self.token_of("deploy")) as client:
                await client.define("gems", rule="sum")

    async def add(self, client, member, amount):
        await client.add("gems", member, amount)
        self.totals[member] += amount

    @asynccontextmanager
    async def playing(self):
        """Two clients per region write throughout, and none may fail. Then checks the totals."""
        is_over = False

        async def play(urls):
            async with self.connect(urls) as client:
                for number in count(1):
                    await self.add(client, f"player-{number % 20}", number)
                    if is_over:
                        break
                    await asyncio.sleep(0.05)
            return number

        orders = [self.urls[i:] + self.urls[:i] for i in range(len(self.urls))]
        async with asyncio.TaskGroup() as group:
            players = [group.create_task(play(urls)) for urls in orders * 2]
            yield
            is_over = True
        assert min(player.result() for player in players) > 1
        for url in self.urls:
            await eventually(partial(self.scores, url), equals=self.totals, poll_s=0.2)

    async def scores(self, url, token=None):
        """The scores by member, or the error's code."""
        async with self.connect(url, token) as client:
            try:
                return {row.member: row.score for row in await client.top("gems", limit=100)}
            except TallyringError as error:
                return getattr(error, "code", repr(error))

    async def until_serves(self, url):
        """Wait until this region alone accepts a write and ranks it."""
        async with self.connect(url) as client:
            await self.add(client, "probe", 1)

            async def score():
                with suppress(TallyringError):
                    return (await client.rank("gems", "probe")).score

            await eventually(score, equals=self.totals["probe"], poll_s=0.2)


def client_urls(output):
    return re.findall(r"https://127\.0\.0\.1:\d+", re.search("Game servers.*", output)[0])


def with_role(machine, role):
    ports = {"agent": machine.port, "reader": machine.port + READERS_PORT_OFFSET}

    def matches(process):
        with suppress(psutil.Error):
            if role == "uploader":
                return "piece_upload" in " ".join(process.cmdline())
            if role == "valkey":
                return process.name().endswith("-server")
            sockets = process.net_connections()
            return any(it.status == "LISTEN" and it.laddr.port == ports[role] for it in sockets)

    processes = machine.processes()
    return processes[:1] if role == "supervisor" else [*filter(matches, processes)]


async def lose_process(game, machine, url, role, *, is_main):
    await eventually(lambda: with_role(machine, role), poll_s=0.2)
    main, before = machine.process, with_role(machine, role)
    victim = before[-1]
    assert (victim.pid == main.pid) == is_main
    lost = machine.processes() if is_main else [victim]
    victim.kill()
    await eventually(lambda: all(map(has_exited, lost)))
    await eventually(lambda: set(with_role(machine, role)) - set(before), poll_s=0.2)
    await game.until_serves(url)
    assert main.returncode == (-signal.SIGKILL if is_main else None)


async def build_screen(game):
    """Run the screen guide as a game server, which leaves only `create` to the deployment."""
    lines, define = [], re.sub(r"(?m)^game = Client.*", "", DEFINE)
    names = {"print": lambda *words: lines.append(words)}

    async def run(token_name, script):
        token, kind = game.token_of(token_name), partial(Client, after_s=30)
        with game.connect(game.urls[0], token, kind) as names["game"]:
            await asyncio.to_thread(exec, script, names)

    for token_name, script in (("game", define), ("deploy", WRITE)):
        with pytest.raises(Refused) as rejection:
            await run(token_name, script)
        assert rejection.value.code == "forbidden"
    await run("deploy", define)
    await run("game", WRITE + SCREEN)
    assert lines[1] == ("  1. Ann Lee: 30 (winner)",)


async def replace_token(operator, game, install):
    old, game.token = game.token, (await operator.run(NEW_TOKEN)).split()[-1]
    await operator.run(install)
    await asyncio.sleep(CHECK_AGAIN_S)  # each shard and reader reloads the file by itself
    for url in game.urls:
        await eventually(partial(game.scores, url), equals=game.totals, poll_s=0.2)
        assert await game.scores(url, old) == game.totals
    async with game.playing():
        assert "restart" not in await operator.run(REVOKE + install)
        for url in game.urls:
            await eventually(partial(game.scores, url, old), equals="unauthorized", poll_s=0.2)


async def renew_certificates(operator):
    ports = {machine.port: name for name, machine in operator.machines.items()}
    ports[operator.machines["ap"].port + READERS_PORT_OFFSET] = "ap"

    def served():
        return [ssl.get_server_certificate(("127.0.0.1", port)) for port in ports]

    old = await asyncio.to_thread(served)
    await operator.run(RENEW.replace("eu us", "eu us ap") + INSTALL + installation("ap"))
    new = [(operator.ring / f"{name}.pem").read_text() for name in ports.values()]
    assert not set(old) & set(new)
    await eventually(partial(asyncio.to_thread, served), equals=new, poll_s=0.2)


@pytest.mark.timeout(600)
async def test_the_guides_ring_keeps_exact_totals_through_faults(bucket, operator):
    eu, us, ap = operator.machines.values()
    operator.replacements = {
        "s3://bucket/prefix": bucket,
        "=KEY_ID": f"={KEY_ID}",
        "=SECRET": f"={SECRET} AWS_ENDPOINT_URL={os.environ['AWS_ENDPOINT_URL']}",
        "ring add": "ring add --readers 2",
    }
    game = Game(operator.ring, await operator.run(PREPARE + INSTALL))
    eu.boot()
    us.boot()
    await operator.until_succeeds(CREDENTIALS + CHECK, "Healthy: 2")
    await build_screen(game)
    await game.define()
    await replace_token(operator, game, INSTALL)

    async with game.playing():
        game.urls += client_urls(await operator.run(ADD + INSTALL))
        assert game.urls[2] == f"https://127.0.0.1:{ap.port + READERS_PORT_OFFSET}"
        ap.boot()
        await operator.until_succeeds(CREDENTIALS + CHECK_ADDED, "Healthy: 3", "ap, eu, us")
        assert await game.scores(game.urls[2], game.token_of("game")) == "unauthorized"
        await renew_certificates(operator)

    for machine, url, roles in (
        (eu, game.urls[0], ("uploader", "valkey", "agent")),
        (ap, game.urls[2], ("uploader", "valkey", "reader", "agent", "supervisor")),
    ):
        async with game.playing():
            for role in roles:
                await lose_process(game, machine, url, role, is_main=role == roles[-1])

    async with game.playing():  # every machine reboots, two of them without a clean stop
        await us.shut_down()
        assert [await eu.power_off(), await ap.power_off()] == [-signal.SIGKILL] * 2
        for machine in (eu, us, ap):
            machine.boot()
        for url in game.urls:
            await game.until_serves(url)
    await operator.until_succeeds(CREDENTIALS + CHECK + CHECK_ADDED, "Healthy: 3")


@pytest.mark.timeout(300)
async def test_one_region_with_shards_and_readers_restores_itself_from_a_folder(operator):
    eu = operator.machines["eu"]
    prepare = f"tallyring ring init eu=eu.example.com --backup {BACKUPS} --shards 2 --readers 1\n"
    game = Game(operator.ring, await operator.run(prepare + installation("eu")))
    operator.replacements = {"s3://bucket/prefix": eu.unit("ReadWritePaths"), "//us.": "//eu."}
    eu.boot()
    await operator.until_succeeds(CHECK, "Healthy")
    await game.define()
    await replace_token(operator, game, installation("eu"))
    async with game.playing():
        await lose_process(game, eu, game.urls[0], "uploader", is_main=False)
    await eu.shut_down()
    shutil.rmtree(eu.root / "var/lib/tallyring/data")
    eu.boot()
    await eventually(partial(game.scores, game.urls[0]), equals=game.totals, poll_s=0.2)
