"""The ring's folder: `ring init NAME=HOST`, `ring add NAME=HOST`, `install.sh` and revocation."""

import errno
import os
from pathlib import Path

import pytest

from agent.config import load
from agent.service.tokens import read_tokens
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.production_rig import BACKUPS, Workstation, installation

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


@pytest.fixture
async def operator(tmp_path):
    operator = Workstation(tmp_path)
    await run(f"ring init eu=127.0.0.1:{operator.machines['eu'].port} --backup {BACKUPS}")
    await operator.run(installation("eu"))
    yield operator
    await operator.machines["eu"].power_off()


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


async def test_add_checks_the_ring_and_extends_the_seeds(operator, monkeypatch):
    eu, file, add = operator.machines["eu"], operator.ring / "eu/agent.toml", "ring add ap=a"
    assert "must be running" in await rejection(add)
    eu.boot()
    edited = file.read_text().replace("seeds = [", "# mine\nseeds = [\n") + 'keep = "30d"\n'
    file.write_text(edited)
    before = contents("ring")
    await operator.until_succeeds(f"tallyring {add} --dry-run")
    assert contents("ring") == before
    assert "already exists" in await rejection("ring add eu=a")
    assert "URL of agent 'eu'" in await rejection(f"ring add ap=127.0.0.1:{eu.port}")
    (operator.ring / "ring.secret").write_text("an outdated secret")
    assert "secret" in await rejection(add)
    (operator.ring / "ring.secret").write_bytes(before[Path("ring/ring.secret")])

    def disk_full(*_):
        raise OSError(errno.ENOSPC, "disk full")

    with monkeypatch.context() as patch:
        patch.setattr("cluster.commands.ring_folder.replace_file", disk_full)
        assert "disk full" in await rejection(add)
    await run(add)
    old, new = load(file, {}), load(operator.ring / "ap/agent.toml", {})
    assert old.ring.seeds == new.ring.seeds == (old.advertise, "https://a:7401")
    assert (new.backup, new.agent.data_dir) == (old.backup, old.agent.data_dir)
    assert "# mine" in file.read_text()
    assert f"\nReadWritePaths={BACKUPS}\n" in (operator.ring / "ap/tallyring.service").read_text()


async def test_install_keeps_a_change_that_was_made_on_the_machine(operator):
    eu = operator.machines["eu"]
    assert {path.stat().st_mode & 0o777 for path in contents(eu.etc)} == {0o600}
    assert f"chown {eu.unit('User')}: {eu.unit('RequiresMountsFor')}" in eu.calls()
    await run(f"token game --revoke {eu.etc}/tokens.toml")
    with (operator.ring / "eu/agent.toml").open("a") as file:
        file.write('keep = "30d"\n')
    before = contents(eu.etc)
    code, output = await operator.attempt(installation("eu"))
    assert (code, "tokens.toml was changed" in output, contents(eu.etc)) == (1, True, before)
    output = await operator.run(f"cp {eu.etc}/tokens.toml ring\n{installation('eu')}")
    assert "systemctl restart" in output
    assert sum(call.startswith("useradd") for call in eu.calls()) == 1


@pytest.mark.parametrize(
    ("mistake", "error"),
    [
        ("ln -sf ../eu.key eu.key", "rsync -L"),
        ("""sed -i.bak 's/"eu"/"us"/' agent.toml""", "another region"),
        ("rm ../../opt/tallyring", "install Tallyring"),
    ],
)
async def test_install_changes_nothing_after_a_mistake(operator, mistake, error):
    before = contents("eu/etc")
    install = installation("eu").splitlines()[1]
    code, output = await operator.attempt(f"cd eu/home/eu; {mistake}; {install}")
    assert (code, error in output, contents("eu/etc")) == (1, True, before)
