"""`ring add --like` inherits shared settings, and rejects an agent that peers could not reach."""

import re
import shlex
import shutil
from dataclasses import replace

import pytest

from agent.config import load
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS
from tests.unit.documents import page

TEMPLATE = """
[agent]
region = "eu"
listen = "0.0.0.0:7401"
[ring]
name = "game"
secret_file = "ring.secret"
advertise = "https://127.0.0.1:{port}"
[tls]
cert_file = "tls/eu.pem"
key_file = "tls/eu.key"
ca_file = "tls/ca.pem"
"""
ADVERTISE = "--advertise=https://ap.example.com:7401"


@pytest.fixture
async def folder(tmp_path, monkeypatch):
    """A template whose agent is not running, and certificates for `eu` and `ap`."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "eu.toml").write_text(TEMPLATE.format(port=free_port()))
    (tmp_path / "ring.secret").write_text("a secret of at least thirty-two characters")
    await Cli().says("tls", "init", "eu", "ap=ap.example.com,10.0.0.9")
    return tmp_path


async def error_of(*options, name="ap"):
    return await Cli().fails("ring", "add", name, "--like=eu.toml", "--dry-run", *options)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], "--advertise"),
        (["--advertise=https://[::]:7401"], "--advertise"),
        (["--advertise=http://ap.example.com:7401"], "must be an https:// URL"),
        (["--advertise=https://other.example.com:7401"], "wrong name"),
        (["--advertise=https://10.0.0.8:7401"], "wrong name"),
        ([ADVERTISE, "--cert-file=tls/eu.pem", "--key-file=tls/eu.key"], "wrong name"),
        ([ADVERTISE, "--cert-file=tls/eu.pem"], "does not match"),
        ([ADVERTISE, "--shards=0"], "ring.shards"),
        ([ADVERTISE, "--like=nowhere.toml"], "--like"),
        ([ADVERTISE], "check that the agent is running"),  # passes every local check
        (["--advertise=https://10.0.0.9:7401"], "check that the agent is running"),
    ],
)
async def test_the_dry_run_checks_the_address_and_certificate(folder, options, expected):
    assert expected in await error_of(*options)
    assert not (folder / "ap.toml").exists()


async def test_a_missing_certificate_names_the_command_that_issues_it(folder):
    error = await error_of("--advertise=https://sa.example.com:7401", name="sa")
    assert str(folder / "tls/sa.pem") in error
    assert "tallyring tls init sa=sa.example.com" in error


@pytest.mark.usefixtures("folder")
async def test_a_certificate_from_another_ca_is_rejected():
    await Cli().says("tls", "init", "ap=ap.example.com", "--dir=other")
    files = "--cert-file=other/ap.pem", "--key-file=other/ap.key"
    assert "unknown CA" in await error_of(ADVERTISE, *files)


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("0.0.0.0:7401", "10.0.0.7:7401", "--listen"),
        ("[tls]", '[redis]\nurl = "redis://:hunter2@127.0.0.1:1"\n[tls]', "--redis"),
        ("advertise =", "# advertise =", "ring.advertise"),
    ],
)
async def test_what_belongs_to_the_other_machine_is_not_guessed(folder, old, new, expected):
    file = folder / "eu.toml"
    file.write_text(file.read_text().replace(old, new))
    error = await error_of(ADVERTISE)
    assert expected in error
    assert "hunter2" not in error


@pytest.mark.usefixtures("folder")
async def test_without_a_template_the_ring_must_be_named():
    line = (
        "ring",
        "add",
        "ap",
        "--secret-file=ring.secret",
        f"--seed=http://127.0.0.1:{free_port()}",
    )
    result = await Cli().call(*line)
    assert (result.exit_code, "--ring" in result.stderr) == (2, True)
    assert "--advertise" in await Cli().fails(*line, "--ring=game", "--listen=0.0.0.0:7401")
    line += "--ring=game", "--listen=10.0.0.9:7401"
    assert "--allow-plaintext" in await Cli().fails(*line)
    assert "check that the agent is running" in await Cli().fails(*line, "--allow-plaintext")


async def test_shared_settings_are_inherited_and_their_absence_is_reported(tmp_path, monkeypatch):
    settings = SETTINGS | {
        "ring": SETTINGS["ring"] | {"shards": 2},
        "agent": {"log_level": "warning"},
        "redis": {"details": True},
        "backup": {"to": str(tmp_path / "store"), "keep": "30d"},
        "archive": {"enabled": True},
    }
    (tmp_path / "store").mkdir()
    async with LocalRing(("eu",), settings=settings) as ring:
        eu, port = ring["eu"], free_port(count=2)
        plain = await Cli().answers(
            *("ring", "add", "ap", "--seed", eu.url, "--ring=local", "--shards=2", "--dry-run"),
            *("--secret-file", ring.folder / "ring.secret", f"--listen=127.0.0.1:{port}"),
        )
        assert ["--like" in warning for warning in plain["warnings"]] == [True]

        ring.change("eu", "backup", "restore", "2026-11-30T14:05:00Z")
        ring.change("eu", "agent", "run", "0")
        shutil.copy(eu.config, eu.folder / "eu.toml")
        (example,) = re.findall(
            r"`tallyring (ring add [^`]+)`", page("docs/operations/add-a-region.md")
        )
        line = re.sub(r"/\S+/tallyring", str(eu.folder), example).replace("7403", str(port))
        monkeypatch.setenv("TALLYRING_CA_FILE", str(tmp_path / "operator.pem"))
        result = await Cli().answers(*shlex.split(line))
        old, new = load(eu.config, {}), load(eu.folder / "ap.toml", {})
        assert (result["warnings"], result["files"]) == ([], [str(old.ring.secret_file)])
        assert new == replace(
            old,
            agent=replace(
                old.agent,
                name="ap",
                region="ap",
                listen=f"127.0.0.1:{port}",
                data_dir=eu.folder / "ap",
                run="",
            ),
            ring=replace(
                old.ring, advertise=f"http://127.0.0.1:{port}", seeds=(eu.url,), machines=()
            ),
            redis=replace(old.redis, port=0),
            backup=replace(old.backup, restore="latest"),
        )
