"""The ring's folder: `ring init NAME=HOST`, `ring add NAME=HOST`, `ring refresh` and revocation."""

import asyncio
import errno
import os
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from agent.config import load
from agent.service.tokens import read_tokens
from cluster.local_ring.agent import free_port
from tests.integration.fixtures.command_rig import Cli
from tests.unit.documents import ROOT
from tests.waiting import eventually

BACKUPS = "/mnt/backups"
S3 = "--backup s3://bucket/prefix"
KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "a/b+c$d"}


@pytest.fixture(autouse=True)
def _clean_shell(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)


def contents(folder):
    return {path: path.is_file() and path.read_bytes() for path in Path(folder).rglob("*")}


async def run(line):
    return await Cli().says(*line.split())


async def rejection(line):
    """The output of a command that must fail and change nothing."""
    before, result = contents("ring"), await Cli().call(*line.split())
    assert result.exit_code != 0
    assert contents("ring") == before
    return result.output


@asynccontextmanager
async def running_agent(config, folder):
    """Run a machine's agent with its data and backups in a folder."""
    paths = {"TALLYRING_AGENT_DATA_DIR": f"{folder}/data", "TALLYRING_BACKUP_TO": str(folder)}
    command = sys.executable, "-m", "agent", "--config", config
    agent = await asyncio.create_subprocess_exec(*command, cwd=ROOT, env=os.environ | paths)
    try:
        yield
    finally:
        agent.terminate()
        await agent.wait()


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


async def test_a_machine_gets_only_its_own_credentials(tmp_path):
    output = await run(f"ring init eu=https://EU.example/ us=[fd00::7]:8000 {S3} --readers 2")
    assert "https://eu.example:7501, https://[fd00::7]:8100" in output
    assert {path.name for path in contents("ring/eu")} == {
        *("agent.toml", "tallyring.service", "install.sh", "backup.env"),
        *("ring.secret", "tokens.toml", "ca.pem", "eu.pem", "eu.key"),
    }
    assert {path.stat().st_mode & 0o77 for path in contents(".")} == {0}
    eu, us = (load(tmp_path / f"ring/{name}/agent.toml", {}) for name in ("eu", "us"))
    assert (eu.listen, us.listen) == (("0.0.0.0", 7401), ("::", 8000))  # noqa: S104
    assert eu.ring.seeds == us.ring.seeds == (eu.advertise, us.advertise)
    assert (eu.agent.readers, eu.redis.details, eu.backup.continuous) == (2, True, True)
    unit = (tmp_path / "ring/eu/tallyring.service").read_text()
    assert f"Environment=SQLITE_TMPDIR={eu.agent.data_dir.parent}\n" in unit
    assert "ring add" in await rejection(f"ring init ap=ap.example {S3}")


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("init", "NAME=HOST"),
        ("init eu=a", "--backup"),
        ("init eu=a --config eu.toml", "--config"),
        *(
            (f"init {it} {S3}", "NAME=HOST")
            for it in ("eu", "eu=", "eu=a,", "eu=http://a", "eu=a,us=b")
        ),
        *((f"init {name}=a {S3}", "NAME") for name in ("ca", "../eu", "", "eu=b eu")),
        (f"init eu=a us=A:7401 {S3}", "same address"),
        (f"init eu=0.0.0.0 {S3}", "wildcard"),
        (f"init eu=a:443 {S3}", "1024..65535"),
        (f"init eu=a {S3} --shards 3", "ring.shards"),
        (f"init eu=a {S3} --readers -1", "agent.readers"),
        (f"init eu=a ca.pem=b {S3}", "cannot write"),
        *((f"init eu=a --backup {to}", "--backup") for to in ("b/p", "gs://b", "/home/b", "/b%i")),
        ("add ap=a", "ring init"),
        ("add ap --dir ring", "NAME=HOST"),
        ("add ap=a --shards 2", "--shards"),
    ],
)
async def test_invalid_arguments_write_nothing(line, error):
    assert error in await rejection(f"ring {line}")
    assert contents(".") == {}


async def test_an_existing_file_is_kept(tmp_path):
    (tmp_path / "ring/us").mkdir(parents=True)
    (tmp_path / "ring/us/agent.toml").write_text("mine")
    assert "ring/us/agent.toml" in await rejection(f"ring init eu=a us=b {S3}")


async def test_aws_keys_are_copied_only_on_request_and_if_they_last(tmp_path, monkeypatch):
    line = f"ring init eu=a {S3} --aws-env"
    for name, value in KEYS.items():
        assert name in await rejection(line)
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("AWS_SESSION_TOKEN", "temporary")
    assert "AWS_SESSION_TOKEN" in await rejection(line)
    monkeypatch.delenv("AWS_SESSION_TOKEN")
    await run(f"ring init eu=a {S3} --dir role")
    assert (tmp_path / "role/eu/backup.env").read_text() == ""
    await run(line)
    lines = (tmp_path / "ring/eu/backup.env").read_text().splitlines()
    assert lines == [f"{name}='{value}'" for name, value in KEYS.items()]


async def test_revoking_through_a_link_changes_every_folder(tmp_path):
    await run(f"ring init eu=a us=b {S3}")
    before = read_tokens(file := tmp_path / "ring/us/tokens.toml")
    assert "operator, game" in await rejection("token gmae --revoke ring/tokens.toml")
    assert "--scope" in await rejection("token game --scope write --revoke ring/tokens.toml")
    await run("token game --revoke ring/eu/tokens.toml")
    assert read_tokens(file) == tuple(token for token in before if token.name != "game") != before


async def test_add_checks_the_ring_and_extends_the_seeds(tmp_path, stack, monkeypatch):
    ring, port = tmp_path / "ring", free_port()
    await run(f"ring init eu=127.0.0.1:{port} --backup {BACKUPS}")
    file, add = ring / "eu/agent.toml", "ring add ap=a"
    assert "must be running" in await rejection(add)
    edited = file.read_text().replace("seeds = [", "# mine\nseeds = [\n") + 'keep = "30d"\n'
    file.write_text(edited)
    before = contents("ring")
    secret = tmp_path / "installed.secret"  # the test changes the one in the ring's folder
    secret.write_bytes(before[Path("ring/ring.secret")])
    with monkeypatch.context() as patch:
        patch.setenv("TALLYRING_RING_SECRET_FILE", str(secret))
        await stack.enter_async_context(running_agent(file, tmp_path))

    async def exit_code():
        return (await Cli().call(*add.split(), "--dry-run")).exit_code

    await eventually(exit_code, equals=0, poll_s=0.2)
    assert contents("ring") == before
    assert "already exists" in await rejection("ring add eu=a")
    assert "URL of agent 'eu'" in await rejection(f"ring add ap=127.0.0.1:{port}")
    (ring / "ring.secret").write_text("an outdated secret")
    assert "secret" in await rejection(add)
    (ring / "ring.secret").write_bytes(before[Path("ring/ring.secret")])

    def disk_full(*_):
        raise OSError(errno.ENOSPC, "disk full")

    with monkeypatch.context() as patch:
        patch.setattr("cluster.commands.ring.folder.replace_file", disk_full)
        assert "disk full" in await rejection(add)
    await run(add)
    old, new = load(file, {}), load(ring / "ap/agent.toml", {})
    assert old.ring.seeds == new.ring.seeds == (old.advertise, "https://a:7401")
    assert (new.backup, new.agent.data_dir) == (old.backup, old.agent.data_dir)
    assert new.redis.maxmemory == old.redis.maxmemory == "80%"
    assert "# mine" in file.read_text()
    assert f"\nX-BackupFolder={BACKUPS}\n" in (ring / "ap/tallyring.service").read_text()


async def test_only_the_account_services_token_has_the_write_scope(tmp_path):
    await run(f"ring init eu=a {S3}")
    scopes = {token.name: set(token.scopes) for token in read_tokens(tmp_path / "ring/tokens.toml")}
    assert (scopes["match"], scopes["game"]) == ({"read", "submit"}, {"read", "write"})


async def test_refresh_replaces_only_installers_and_units_and_keeps_an_edited_unit(tmp_path):
    assert "ring init" in await rejection("ring refresh")
    await run(f"ring init eu=a us=b --backup {BACKUPS}")
    expected = contents("ring")
    assert "up to date" in await run("ring refresh")
    for number in (1, 2):
        (tmp_path / "ring/eu/tallyring.service").write_text(f"edit {number}")
        (tmp_path / "ring/eu/install.sh").write_text("an older installer")
        (tmp_path / "ring/us/install.sh").unlink()
        await run("ring refresh")
        expected[Path(f"ring/eu/tallyring.service.old-{number}")] = f"edit {number}".encode()
        assert contents("ring") == expected
