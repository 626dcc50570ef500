"""The production guide's workstation and machines, with Tallyring installed as the manual says."""

import asyncio
import os
import shutil
import socket
import subprocess
from contextlib import AsyncExitStack, suppress
from functools import partial
from textwrap import dedent
from urllib.parse import urlsplit

import pytest

from tests.integration.docs.test_docs_install import copy_sources
from tests.integration.fixtures.s3 import KEY_ID, SECRET, s3_server
from tests.integration.machines.machine import ADDRESSES, GATEWAY, USER, Machine, create_bridge
from tests.integration.machines.namespaces import private_network
from tests.releases import PREVIOUS_COMMIT, PREVIOUS_VERSION
from tests.unit.documents import ROOT, fences, page, sections

CURRENT, RELEASED = "COMMIT", PREVIOUS_VERSION  # the tags of the machines' Git repository
HOSTS = {f"{name}.example.com": address for name, address in ADDRESSES.items()}
HOSTS["us2.example.com"] = ADDRESSES["us"]
FILES = {
    "etc/hosts": "127.0.0.1 localhost\n"
    + "".join(f"{address} {host} {host.partition('.')[0]}\n" for host, address in HOSTS.items()),
    # A command that lacks the bucket's keys must not look for a cloud's metadata service.
    "etc/environment": "AWS_METADATA_ENDPOINT=http://127.0.0.1:9\n",
    "etc/pip.conf": "[global]\nno-index = true\nfind-links = /srv/wheels\n",
    "etc/gitconfig": '[url "file:///srv/"]\ninsteadOf = https://git.example.com/\n',
    # The strict umask of hardened systems must not break any procedure.
    "etc/sudoers.d/admin": f"Defaults umask=0027\n{USER} ALL=(ALL) NOPASSWD: ALL\n",
    "etc/ssh/ssh_config.d/tests.conf": "StrictHostKeyChecking no\nLogLevel ERROR\n",
}
CREATE_USER = f"""useradd --create-home --shell /bin/bash {USER}
    runuser {USER} -c 'ssh-keygen -q -t ed25519 -N "" -f ~/.ssh/id_ed25519
        cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys'"""


def blocks(name, heading=None):
    """The shell blocks of a page of docs/operations, or of one section. They may be indented."""
    text = page(f"docs/operations/{name}.md")
    text = (sections(text, 2) | sections(text, 3))[heading] if heading else text
    unindented = text.replace("\n   ```", "\n```")
    return [dedent(fence.body) for fence in fences(unindented) if fence.info == "sh"]


def installation(*regions):
    """The guide's commands that install these folders."""
    return "".join(
        f"scp -r ~/ring/{name} {name}.example.com:\n"
        f"ssh -t {name}.example.com sudo sh {name}/install.sh\n"
        for name in regions
    )


def _create_repository(folder, scratch):
    """The release to upgrade and the checkout's sources, as two tagged commits."""
    current, released = copy_sources(scratch / "current"), scratch / "released"
    names = " ".join(path.name for path in current.iterdir())
    script = f"""mkdir {released}
        git -C {ROOT} archive {PREVIOUS_COMMIT} {names} | tar -xC {released}
        export GIT_DIR={folder}
        git init -q --bare -b main
        commit() {{
          git --work-tree="$1" add --all
          git --work-tree="$1" -c user.name=Test -c user.email=test@example.com commit -qm "$2"
          git tag "$2"
        }}
        commit {released} {RELEASED}
        commit {current} {CURRENT}"""
    subprocess.run(["/bin/sh", "-euc", script], check=True)


@pytest.fixture(scope="session")
def systems(debian_base, wheels, tmp_path_factory):
    """A function that returns the layers of a system on which a version is installed."""
    site = tmp_path_factory.mktemp("site")
    site.chmod(0o755)
    for name, text in FILES.items():
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_text(text)
    shutil.copytree(wheels, site / "srv/wheels")
    _create_repository(site / "srv/tallyring.git", tmp_path_factory.mktemp("sources"))
    built = {}

    async def layers(version):
        if version not in built:
            machine = Machine("workstation", tmp_path_factory.mktemp("system"), [site, debian_base])
            try:
                await machine.boot()
                await machine.run(CREATE_USER, "root")
                (install,) = blocks("install", "From a Git URL")
                await machine.run(install.replace(CURRENT, version))
            finally:
                await machine.power_off()
            built[version] = [machine.disk, site, debian_base]
        return built[version]

    return layers


class Fleet:
    """Boots machines by name, and keeps them and the S3 server until the test ends."""

    def __init__(self, systems, folder, stack):
        self._systems, self._folder, self._stack = systems, folder, stack

    async def boot(self, *names, version=CURRENT):
        layers = await self._systems(version)
        machines = [Machine(name, self._folder / name, layers) for name in names]
        for machine in machines:
            self._stack.push_async_callback(machine.power_off)
        await asyncio.gather(*(machine.boot() for machine in machines))
        return machines

    async def start_s3(self):
        """Returns the replacements for the guide's bucket and keys."""
        server = s3_server(self._folder / "s3", "_journal", ring="production")
        bucket = await asyncio.to_thread(self._stack.enter_context, server)
        port = urlsplit(os.environ["AWS_ENDPOINT_URL"]).port
        relay = await asyncio.start_server(partial(self._relay, port), GATEWAY, port)
        self._stack.callback(relay.close)
        return {
            "s3://bucket/prefix": bucket,
            "=KEY_ID": f"={KEY_ID}",
            "=SECRET": f"={SECRET} AWS_ENDPOINT_URL=http://{GATEWAY}:{port}",
        }

    @staticmethod
    async def _relay(port, reader, writer):
        """Connect a machine to the S3 server, which listens only on loopback."""

        async def copy(source, target):
            try:
                with suppress(OSError):
                    while data := await source.read(2**16):
                        target.write(data)
                        await target.drain()
            finally:
                target.close()

        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, server_writer), copy(server_reader, writer))


@pytest.fixture
async def fleet(systems, tmp_path, monkeypatch):
    getaddrinfo = socket.getaddrinfo

    def resolve(host, *arguments, **options):
        return getaddrinfo(HOSTS.get(host, host), *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with private_network():
        create_bridge()
        async with AsyncExitStack() as stack:
            yield Fleet(systems, tmp_path, stack)
