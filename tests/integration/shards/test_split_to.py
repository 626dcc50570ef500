"""`ring split --to` on stopped agents' files."""

import shutil
import sqlite3
from contextlib import closing

import aiohttp
import pytest
import pytest_asyncio

from agent.shards import shard_of
from agent.store.manual_clock import ManualClock
from agent.store.token import FILE as TOKEN
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.regions_rig import SETTINGS
from tests.integration.fixtures.sharded_finals_rig import Finals

SCORES = {f"m{number}": number + 1 for number in range(40)}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def unsharded(tmp_path_factory):
    """The data directory of a stopped agent with one certified day."""
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("eu",), settings=SETTINGS, ports={"eu": free_port()}) as ring,
    ):
        finals = Finals(ring, session)
        await finals.set_clock(finals.now)
        await finals.board("cup")
        await finals.play("eu", "cup", SCORES)
        await finals.assert_whole("eu", "cup", await finals.next_day(), [*SCORES.items()][::-1])
        await ring.stop("eu")
        return shutil.copytree(ring["eu"].data_dir, tmp_path_factory.mktemp("split") / "data")


class Machine:
    def __init__(self, folder, data):
        self.data, self._config = shutil.copytree(data, folder / "data"), folder / "eu.toml"
        ((self._ring,),) = self.query("", "SELECT ring FROM state")

    def split(self, *options, shards, run=""):
        """Configure the machine, and return the command line."""
        self._config.write_text(
            f'[agent]\nregion = "eu"\ndata_dir = "data"\nrun = "{run}"\n'
            f'[ring]\nname = "{self._ring}"\nsecret_file = "secret"\nshards = {shards}\n'
        )
        return "ring", "split", "--config", self._config, *options

    def query(self, folder, sql):
        with closing(sqlite3.connect(self.data / folder / "tallyring.db")) as db:
            return db.execute(sql).fetchall()

    def shards(self):
        return sorted(path.name for path in self.data.glob("shard-*"))


@pytest.fixture
def machine(tmp_path, unsharded):
    return Machine(tmp_path, unsharded)


async def test_every_new_shard_keeps_the_manual_clock(machine):
    before_ms = ManualClock.open(machine.data, 0).now_ms()
    await Cli().says(*machine.split("--to", 4, shards=1))
    clocks = [ManualClock.open(machine.data / folder, 0) for folder in machine.shards()]
    assert before_ms > 0
    assert [clock.now_ms() for clock in clocks] == [before_ms] * 4


@pytest.mark.parametrize("configured", [1, 4])
async def test_one_split_equals_two_doublings(machine, tmp_path, unsharded, configured):
    stepwise = Machine(tmp_path / "stepwise", unsharded)
    for shards in (2, 4):
        await Cli().says(*stepwise.split(shards=shards))
    line = machine.split("--to", 4, shards=configured)
    assert "Nothing was changed" in await Cli().says(*line, "--dry-run")
    assert machine.shards() == []
    assert ("Set shards = 4" in await Cli().says(*line)) == (configured == 1)
    assert machine.shards() == [f"shard-{shard}-of-4" for shard in range(4)]
    for shard, folder in enumerate(machine.shards()):
        state = "SELECT ring, root, cells FROM state"
        assert machine.query(folder, state) == stepwise.query(folder, state)
        names = machine.query(folder, "SELECT member FROM cells")
        stored = {name for name in SCORES if (name.encode(),) in names}
        assert stored == {name for name in SCORES if shard_of(name.encode(), 4) == shard}
    assert (await Cli().answers(*line))["cells"] == {}


async def test_split_derives_the_assignment_and_resumes(machine):
    await Cli().says(*machine.split(shards=2))
    shutil.rmtree(machine.data / "shard-0-of-2")
    assert 'run = "1,3,5,7"' in await Cli().fails(*machine.split("--to", 8, shards=8, run="4-7"))
    line = machine.split("--to", 8, shards=2, run="1")
    assert 'shards = 8 under [ring] and run = "1,3,5,7"' in await Cli().says(*line)
    shutil.rmtree(machine.data / "shard-5-of-8")
    result = await Cli().answers(*line)
    assert (result["shards"], result["run"], [*result["cells"]]) == (8, "1,3,5,7", ["5"])


async def test_split_rejects_a_parent_that_lacks_writes(machine):
    await Cli().says(*machine.split(shards=2))
    with closing(sqlite3.connect(machine.data / "tallyring.db")) as db, db:
        db.execute("UPDATE vv SET seq = seq + 1")  # the agent ran again without shards
    assert "out of date" in await Cli().fails(*machine.split("--to", 8, shards=8))
    assert machine.shards() == ["shard-0-of-2", "shard-1-of-2"]
    await Cli().says(*machine.split("--to", 8, shards=1))


async def test_split_rejects_bad_targets(machine):
    assert "cannot be reduced" in await Cli().fails(*machine.split("--to", 2, shards=4))
    result = await Cli().call(*machine.split("--to", 6, shards=1))
    assert (result.exit_code, "--to" in result.output, "64" in result.output) == (2, True, True)
    assert machine.shards() == []


def start_shards(machine):
    """Leave the token that the start of an agent writes."""
    for folder in machine.shards():
        shutil.copy(machine.data / TOKEN, machine.data / folder)


async def test_clean_deletes_only_the_databases_that_started_shards_replace(machine):
    await Cli().says(*machine.split("--to", 2, shards=1))
    await Cli().says(*machine.split("--to", 4, shards=2))
    (machine.data / "tallyring.db.before-restore-1").touch()
    before = {*machine.data.rglob("*.*")}
    assert "start the agents" in await Cli().fails(*machine.split("--clean", shards=4))
    start_shards(machine)
    assert "set ring.shards = 2" in await Cli().fails(*machine.split("--clean", shards=1))
    assert (await Cli().call(*machine.split("--clean", "--to", 4, shards=4))).exit_code == 2
    assert "would delete" in await Cli().says(*machine.split("--clean", "--dry-run", shards=4))
    assert before <= {*machine.data.rglob("*.*")}

    await Cli().says(*machine.split("--clean", shards=4))
    deleted = before - {*machine.data.rglob("*.*")}
    assert {path.name.partition("-")[0] for path in deleted} == {"tallyring.db"}
    remaining = [*machine.data.rglob("tallyring.db"), *machine.data.glob("tallyring.db*")]
    assert sorted(str(path.relative_to(machine.data)) for path in remaining) == [
        *(f"shard-{shard}-of-4/tallyring.db" for shard in range(4)),
        "tallyring.db.before-restore-1",
    ]
    assert "No old files" in await Cli().says(*machine.split("--clean", shards=4))


@pytest.mark.parametrize("fault", ["newer parent", "corrupt child", "missing child"])
async def test_clean_keeps_a_parent_that_its_shards_do_not_replace(machine, fault):
    await Cli().says(*machine.split(shards=2))
    start_shards(machine)
    child = machine.data / "shard-1-of-2/tallyring.db"
    if fault == "newer parent":
        with closing(sqlite3.connect(machine.data / "tallyring.db")) as db, db:
            db.execute("UPDATE vv SET seq = seq + 1")
    elif fault == "corrupt child":
        child.write_bytes(b"x" * 4096)
    else:
        child.unlink()
    await Cli().fails(*machine.split("--clean", shards=2, run="0"))
    assert (machine.data / "tallyring.db").exists()
