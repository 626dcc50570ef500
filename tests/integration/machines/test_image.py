"""Builds deploy/Dockerfile and runs the container commands of the install page, with Podman.

No registry is used: the base image is a stand-in made of Debian's Python and the downloaded wheels.
The container shares the test's private network, so its published port is not tested.
"""

import asyncio
import os
import re
import shutil
from asyncio.subprocess import PIPE, STDOUT
from contextlib import suppress
from functools import partial

import aiohttp
import pytest

from tests.integration.docs.test_docs_recipes import scripts
from tests.integration.machines.namespaces import isolated, private_network
from tests.unit.documents import ROOT, page
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, ("podman", "crun"))), reason="needs podman and crun"
)

URL = "http://127.0.0.1:7401"
DONE = "the commands have succeeded"
CONTAINERS_CONF = """
[containers]
cgroups = "disabled"
netns = "host"
default_ulimits = []
log_driver = "k8s-file"

[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "file"
"""
# Podman's images, volumes, caches and locks are in memory, and end with the test's namespace.
SET_UP = """
mkdir scratch
mount -t tmpfs tmpfs scratch
cd scratch
export TMPDIR="$PWD"
mkdir -p storage /var/lib/containers upper work root
mount --bind storage /var/lib/containers
mount -t tmpfs tmpfs /dev/shm
mount -t overlay overlay -o "lowerdir=$BASE,upperdir=upper,workdir=work" root
chroot root python3 -m venv /usr/local
cp -r "$WHEELS" root/wheels
tar -C root --exclude=./var/cache --exclude=./var/lib/apt --exclude=./usr/share/doc -cf base.tar .
podman import --quiet --change "ENV PATH=/usr/local/bin:/usr/bin:/bin" \
  --change "ENV PIP_NO_INDEX=1" --change "ENV PIP_FIND_LINKS=/wheels" base.tar "$BASE_IMAGE"
rm base.tar
docker() { podman "$@" < /dev/null; }
cd "$CHECKOUT"
"""


@pytest.fixture
async def shell(debian_base, wheels, tmp_path):
    """Runs commands that must succeed in one shell with `docker`, and returns their output."""
    (tmp_path / "containers.conf").write_text(CONTAINERS_CONF)
    (base_image,) = set(re.findall(r"^FROM (\S+)", page("deploy/Dockerfile"), re.MULTILINE))
    variables = {
        "PATH": os.environ["PATH"],
        "HOME": tmp_path,
        "CONTAINERS_CONF": tmp_path / "containers.conf",
        "BUILDAH_FORMAT": "docker",  # the default format has no health check
        "BUILDAH_ISOLATION": "chroot",
        "BUILDAH_LAYERS": "false",
        "BASE": debian_base,
        "BASE_IMAGE": base_image,
        "WHEELS": wheels,
        "CHECKOUT": ROOT,
    }
    pipes = {"stdin": PIPE, "stdout": PIPE, "stderr": STDOUT}
    with private_network():
        async with isolated("exec sh -eu", cwd=tmp_path, env=variables, **pipes) as process:
            await run_in(process, SET_UP)
            yield partial(run_in, process)


async def run_in(process, commands):
    process.stdin.write(f"{commands}\necho {DONE}\n".encode())
    try:
        output = await process.stdout.readuntil(f"{DONE}\n".encode())
    except asyncio.IncompleteReadError as error:
        pytest.fail(f"{commands}\n{error.partial.decode()}")
    return output.decode().removesuffix(f"{DONE}\n").strip()


async def add(session, amount):
    entry = {"member": "ann", "add": amount}
    async with session.post("/v1/boards/laps/entries", json=entry) as response:
        assert response.ok, await response.text()


async def ranked_score(session):
    """Ann's score in the top page, which comes from Valkey; None while that is not served."""
    with suppress(aiohttp.ClientConnectionError):
        async with session.get("/v1/boards/laps/entries") as response:
            entries = (await response.json())["entries"] if response.ok else []
            return entries[0]["score"] if entries else None


async def is_ready(session):
    with suppress(aiohttp.ClientConnectionError):
        async with session.get("/readyz?for=ranks") as response:
            return response.ok


@pytest.mark.timeout(900)  # the first run also builds the Debian system
async def test_container_keeps_its_total_through_a_stop_and_a_kill(shell):
    build, start = scripts("docs/operations/install.md", "Container image")
    await shell(build)
    token = (await shell(start)).splitlines()[-1]
    assert await shell("docker exec tallyring id -u") == "10001"
    await shell(
        "docker exec tallyring python -c 'import agent.backups.s3_store, agent.host.tracing'"
    )

    async with aiohttp.ClientSession(URL, headers={"Authorization": f"Bearer {token}"}) as session:
        await eventually(lambda: is_ready(session))
        await shell("docker healthcheck run tallyring")
        async with session.put("/v1/boards/laps", json={"rule": "sum"}) as response:
            assert response.ok
        await add(session, 100)

        await shell("docker stop tallyring")
        assert await shell("docker wait tallyring") == "0"
        await shell("docker start tallyring")
        await eventually(lambda: ranked_score(session), equals=100)
        assert "saved_ranks_loaded" in await shell("docker logs tallyring")
        await add(session, 10)

        await shell("docker kill tallyring")
        assert await shell("docker wait tallyring") == "137"
        await shell("docker start tallyring")
        await eventually(lambda: ranked_score(session), equals=110)
