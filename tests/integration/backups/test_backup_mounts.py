"""An agent whose backup folder is on a mount that comes and goes, in a private mount namespace."""

import asyncio
import os
import shutil
import subprocess
import sys
from functools import partial

import aiohttp
import pytest

from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_uploaded,
    define,
    running_through,
    scores,
)
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="only root on Linux has mount namespaces"
)

# The second mount is what systemd makes of ReadWritePaths.
BOOT = 'mount --bind "$1" /etc/fstab && mount --bind "$2" "$2" && shift 2 && exec "$@"'
# A FUSE daemon that responds to no request, until its input ends.
SILENT = (
    "exec 3<>/dev/fuse && mount --internal-only --no-canonicalize --types fuse"
    ' --options fd=3,rootmode=40000,user_id=0,group_id=0 silent "$1" && read -r line'
)


def booted(agent, fstab, point):
    """Run an agent on a machine whose backup mount has failed."""
    return running_through(["unshare", "--mount", "sh", "-c", BOOT, "sh", fstab, point], agent)


def run_beside(process, *command):
    line = ["nsenter", f"--target={process.pid}", "--mount", *command]
    subprocess.run(line, check=True)


async def test_an_agent_serves_without_its_mount_and_resumes_backups(tmp_path):
    disk, point, fstab = tmp_path / "disk", tmp_path / "point", tmp_path / "fstab"
    disk.mkdir()
    point.mkdir()
    fstab.write_text(f"{disk} {point} none bind,nofail 0 0\n")
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    async with LocalRing(["eu"], settings=settings) as ring, aiohttp.ClientSession() as session:
        agent = ring["eu"]
        await define(session, ring, SUM)
        await add(session, agent, "ann", 1)
        await ring.stop("eu")
        backup = {"to": str(point), "continuous": True, "upload_every": "1s", "restore": "latest"}
        for name, value in backup.items():
            ring.change("eu", "backup", name, value)
        ring.change("eu", "archive", "enabled", True)
        ring.change("eu", "archive", "every", "1s")

        alarms = partial(alarms_at, session, agent.url)

        async def is_ready():
            return not await agent.why_not_ready(session)

        async def write_and_mount(process, expected_score):
            await add(session, agent, "ann", 1)
            async with (
                following_advice("backup", "is not mounted; mount it", alarms),
                following_advice("archive", "restore access to backup.to", alarms),
            ):
                assert await scores(session, agent) == {"ann": expected_score}
                assert [*point.iterdir()] == []
                run_beside(process, "mount", point)
            # The alarm ends once no upload fails, even if the first full copy is still being made.
            await all_uploaded(session, agent)
            assert complete_backups(Bucket(str(disk)).objects())

        with booted(agent, fstab, point) as process:
            await eventually(is_ready)
            await write_and_mount(process, expected_score=2)
            run_beside(process, "umount", "--lazy", point)
            await write_and_mount(process, expected_score=3)

        shutil.rmtree(agent.data_dir)
        with booted(agent, fstab, point) as process:
            assert await asyncio.to_thread(process.wait, 30) == 2
        assert f"{point} is not mounted" in agent.log.read_text().splitlines()[-1]
        assert [*point.iterdir(), *agent.data_dir.glob("*.db")] == []


async def test_a_silent_mount_raises_the_alarm_within_a_minute(tmp_path):
    """The agent is idle and its backup is complete, so no upload would notice."""
    point, fstab = tmp_path / "point", tmp_path / "fstab"
    point.mkdir()
    fstab.touch()
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    async with LocalRing(["eu"], settings=settings) as ring, aiohttp.ClientSession() as session:
        agent = ring["eu"]
        await ring.stop("eu")
        ring.change("eu", "backup", "to", str(point))
        ring.change("eu", "backup", "continuous", False)
        alarms = partial(alarms_at, session, agent.url)

        async def has_backup():
            return complete_backups(Bucket(str(point)).objects())

        with booted(agent, fstab, point) as process:
            await eventually(has_backup)
            line = [
                "nsenter",
                f"--target={process.pid}",
                "--mount",
                "sh",
                "-c",
                SILENT,
                "sh",
                point,
            ]
            daemon = await asyncio.create_subprocess_exec(*line, stdin=subprocess.PIPE)
            try:
                async with following_advice("backup", "its mount responds promptly", alarms):
                    run_beside(process, "umount", "--lazy", "--no-canonicalize", point)
                    daemon.stdin.close()
            finally:
                await daemon.communicate(b"\n")
