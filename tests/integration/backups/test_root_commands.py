"""Root runs commands on the files of a service that has a user of its own."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from functools import partial

import aiohttp
import pytest

from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups
from agent.entry import rfc3339
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.backups.test_backup_folder import MINUTE, machine  # noqa: F401
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS, running_through

pytestmark = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="only root on Linux can change its user"
)

SERVICE = 54321, 54322

OBEY_PERMISSIONS = "setpriv", "--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all"
CONFIG = """
agent = {{name = "eu-1", region = "eu", data_dir = "{folder}/home/data"}}
ring = {{name = "ring", secret_file = "secret"}}
backup = {{to = "{folder}/store"}}
"""


def owners(folder):
    return {(path.stat().st_uid, path.stat().st_gid) for path in (folder, *folder.rglob("*"))}


@pytest.fixture
def config(machine):  # noqa: F811
    """The service owns its home and its backups, but cannot read its configuration's folder."""
    machine.back_up(2)
    (machine.folder / "home").mkdir()
    for path in (machine.folder / "home", machine.store, *machine.store.rglob("*")):
        os.chown(path, *SERVICE)
    (private := machine.folder / "private").mkdir(mode=0o700)
    (private / "agent.toml").write_text(CONFIG.format(folder=machine.folder))
    return private / "agent.toml"


@pytest.mark.parametrize("has_home", [True, False])
async def test_a_restore_to_a_time_leaves_the_store_readable(machine, config, has_home):  # noqa: F811
    if not has_home:  # systemd creates it at the first start, or changes its owner
        (machine.folder / "home").rmdir()
    time = rfc3339(machine.now_ms - MINUTE)
    await Cli().says("restore", machine.store, time, "--config", config)
    assert len([*machine.store.glob("ring/eu/restores/*")]) == 1
    assert owners(machine.store) == {SERVICE}
    assert owners(machine.folder / "home") == {SERVICE if has_home else (0, 0)}


async def test_commands_keep_roots_access_and_leave_no_file_of_root(machine, config):  # noqa: F811
    home, file = machine.folder / "home", config.with_name("eu.backup")
    await Cli().says("restore", machine.store, "latest", "--config", config)
    await Cli().says("backup", file, "--config", config)
    await Cli().says("backup", home / "eu.backup", "--config", config)
    assert (owners(file), file.stat().st_mode & 0o777) == ({(0, 0)}, 0o600)
    assert owners(home) == {SERVICE}

    shutil.rmtree(home / "data")
    await Cli().says("ring", "init", "--config", config)
    assert owners(home) == {SERVICE}
    await Cli().says("restore", file, "--config", config)
    split = sys.executable, "-m", "cluster.cli", "ring", "split", "--to=2", "--jobs=1"
    subprocess.run([*split, "--config", config.name], cwd=config.parent, check=True)  # noqa: ASYNC221
    assert (home / "data/shard-1-of-2/tallyring.db").exists()
    assert owners(home) == owners(machine.store) == {SERVICE}


async def test_a_file_that_only_the_user_root_can_read_is_restored(machine, config, monkeypatch):  # noqa: F811
    """An NFS server checks only the user, and knows nothing of the command's capabilities."""
    file, open_path = config.with_name("eu.backup"), type(config).open
    await Cli().says("restore", machine.store, "latest", "--config", config)
    await Cli().says("backup", file, "--config", config)

    def open_on_nfs(path, *arguments, **options):
        if path == file:
            with open("/proc/thread-self/status") as status:  # noqa: PTH123
                if f"\t{SERVICE[0]}\n" in status.read():
                    raise PermissionError
        return open_path(path, *arguments, **options)

    monkeypatch.setattr(type(config), "open", open_on_nfs)
    assert "restored" in await Cli().says("restore", file, "--config", config)
    assert owners(machine.folder / "home") == {SERVICE}


async def test_a_record_that_the_service_cannot_read_raises_the_alarm(tmp_path):
    """The agent is root without the capabilities that override permissions."""
    store, settings = tmp_path / "store", SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    record = store / "local/us/restores/1000.0.us"
    record.parent.mkdir(parents=True)
    record.touch(mode=0o600)
    os.chown(record, *SERVICE)
    async with LocalRing(["eu"], settings=settings) as ring, aiohttp.ClientSession() as session:
        agent = ring["eu"]
        await ring.stop("eu")
        ring.change("eu", "backup", "to", str(store))
        ring.change("eu", "backup", "every", "14d")

        ring.change("eu", "backup", "continuous", True)
        ring.change("eu", "backup", "upload_every", "1s")
        advice = f"chown -R tallyring: {store}/local"
        with running_through(OBEY_PERMISSIONS, agent):
            async with following_advice("backup", advice, partial(alarms_at, session, agent.url)):
                status = (await Cli(agent).call("status", "--json")).stdout
                assert str(record.relative_to(store)) in status
                for path in (store / "local").rglob("*"):
                    with suppress(FileNotFoundError):  # an unfinished upload was renamed
                        os.chown(path, os.geteuid(), os.getegid())
    assert complete_backups(Bucket(str(store)).objects())
