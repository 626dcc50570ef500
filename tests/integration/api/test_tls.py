"""Built-in TLS: certificates, reloading, client certificates and error messages."""

import socket
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
from cryptography.hazmat.primitives import serialization

from agent.config import GossipSection, TlsSection, load, parse
from agent.errors import ConfigError, ExchangeRefused
from agent.gossip.client import Client
from agent.gossip.peer_connection import PeerConnection
from agent.tls import Tls, read_certificates
from cluster.commands.operations.certificate_authority import (
    CA_DAYS,
    KeyPair,
    create_authority,
    issue,
)
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.tls_rig import POLL_S, one_port_ring
from tests.waiting import eventually


def read_pair(folder, name):
    key = serialization.load_pem_private_key((folder / f"{name}.key").read_bytes(), None)
    return KeyPair(read_certificates(folder / f"{name}.pem", name)[0], key)


def write_pair(folder, name, pair):
    (folder / f"{name}.pem").write_bytes(pair.certificate_pem)
    (folder / f"{name}.key").write_bytes(pair.key_pem)


def settings_of(folder, name):
    return TlsSection(folder / f"{name}.pem", folder / f"{name}.key", folder / "ca.pem")


def invalid_pairs(folder):
    authority, now = read_pair(folder, "ca"), datetime.now(UTC)
    return {
        "wrong name": issue(authority, "eu", ["other.example"], now, 1),
        "unknown CA": issue(create_authority(now), "eu", ["127.0.0.1"], now, 1),
        "has expired": issue(authority, "eu", ["127.0.0.1"], now - timedelta(days=2), 1),
    }


async def peer_error(url, settings):
    """Call with a wrong secret: `unauthorized` shows that the message reached the agent."""
    client = Client(GossipSection(), tls=Tls(settings))
    try:
        with pytest.raises(ExchangeRefused) as caught:
            await client.call(PeerConnection(url), (b"wrong secret",), b"call")
    finally:
        await client.close()
    return caught.value


@pytest.fixture
async def rig(tmp_path):
    async with one_port_ring(tmp_path, ("eu",), shards=1) as rig:
        rig.enable_tls("eu", mutual=True)
        await rig.start("eu")
        yield rig


@pytest.fixture
async def folder(tmp_path):
    await Cli().says("tls", "init", "eu=EU.example, 10.0.0.7", "us", "--dir", tmp_path)
    return tmp_path


@pytest.mark.slow
async def test_reloaded_certificates_and_their_errors(rig, tmp_path):
    url, trust = rig.url("eu"), TlsSection(ca_file=rig.ca_file)
    command = ("board", "list", "--url", url, "--ca-file", rig.ca_file)

    async def peers_report(words):
        return words in str(await peer_error(url, trust))

    await Cli().says("status", "--config", rig.ring["eu"].config)
    assert "unknown CA" in await Cli().fails(*command[:-2])
    for words, pair in invalid_pairs(tmp_path).items():
        write_pair(tmp_path, "eu", pair)
        await eventually(partial(peers_report, words), poll_s=POLL_S)
        assert words in await Cli().fails(*command)

    await Cli().says("tls", "init", "eu", "--dir", tmp_path, "--renew", "--days", 30)
    await eventually(partial(peers_report, "client certificate"), poll_s=POLL_S)
    expiry_s = read_pair(tmp_path, "eu").certificate.not_valid_after_utc.timestamp()
    (tmp_path / "eu.pem").write_text("truncated")

    async def noticed():
        await Cli().says(*command)  # still served with the previous certificate
        return "valid PEM" in rig.ring["eu"].log.read_text()

    await eventually(noticed, poll_s=POLL_S)
    _, text = await rig.request("eu", "GET", "/metrics")
    samples = dict(line.rsplit(" ", 1) for line in text.splitlines())
    assert float(samples['tallyring_tls_expiry_timestamp_seconds{file="cert_file"}']) == expiry_s

    alarms = partial(alarms_at, rig.session, url)
    async with following_advice("tls", "replace the TLS files", alarms):
        assert "eu=HOST" in await Cli().fails("tls", "init", "eu", "--dir", tmp_path, "--renew")
        await Cli().says("tls", "init", "eu=127.0.0.1", "--dir", tmp_path, "--renew")
    await Cli().says(*command)


@pytest.mark.slow
async def test_only_peers_need_a_client_certificate(rig, tmp_path):
    url, log = rig.url("eu"), rig.ring["eu"].log
    assert (await rig.request("eu", "GET", "/v1/boards"))[0] == 200
    for path in ("/v1/peer", "/v1/peer/0"):
        assert (await rig.request("eu", "POST", path))[0] == 403
    assert (await peer_error(url, settings_of(tmp_path, "eu"))).reason == "unauthorized"
    for words in ("unknown CA", "has expired"):
        write_pair(tmp_path, "caller", invalid_pairs(tmp_path)[words])
        error = await peer_error(url, settings_of(tmp_path, "caller"))
        assert error.reason == "unreachable"
        assert "certificate" in error.detail
        await eventually(lambda words=words: words in log.read_text())

    await Cli().says("tls", "init", "ap", "--dir", tmp_path)
    files, config = settings_of(tmp_path, "ap"), tmp_path / "ap.toml"
    await Cli().says(
        *("ring", "add", "ap", "--seed", url, "--ring", "local", "--region", "ap", "--mutual"),
        *("--secret-file", rig.ring.folder / "ring.secret", "--config", config),
        *("--cert-file", files.cert_file, "--key-file", files.key_file, "--ca-file", files.ca_file),
    )
    assert load(config).tls == replace(files, mutual=True)
    assert load(config).advertise.startswith("https://")


@pytest.mark.slow
async def test_plaintext_serves_only_probes_unless_allowed(rig):
    async def status(method, path, **headers):
        async with rig.session.request(method, rig.ring["eu"].url + path, headers=headers) as reply:
            return reply.status

    assert await status("GET", "/healthz") == await status("GET", "/readyz") == 200
    assert await status("GET", "/v1/boards") == await status("GET", "/metrics") == 403
    assert await status("GET", "/v1/boards", Authorization="Shard wrong") == 401

    address = ("127.0.0.1", rig.ring["eu"].port)
    with socket.create_connection(address), socket.create_connection(address) as stalled:
        stalled.send(b"\x16")  # unfinished handshakes block neither requests nor shutdown
        assert await rig.is_ready("eu")
        assert await rig.ring.stop("eu") == 0
    rig.enable_tls("eu", mutual=True, allow_plaintext=True)
    await rig.start("eu")
    assert await status("GET", "/v1/boards") == 200
    assert await status("POST", "/v1/peer") == 403


async def test_init_keeps_the_ca_and_renews_only_on_request(folder):
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    assert all(path.stat().st_mode & 0o77 == 0 for path in folder.glob("*.key"))
    for agent in ("eu", "ca", "../x", "x=", "x=https://x.example", "x=x.example:7401", "ap"):
        await Cli().fails("tls", "init", "ap", agent, "--dir", folder)
    assert {path.name: path.read_bytes() for path in folder.iterdir()} == before
    output = await Cli().says("tls", "init", "eu", "--dir", folder, "--renew")
    assert "eu.example, 10.0.0.7" in output
    changed = {name for name, content in before.items() if (folder / name).read_bytes() != content}
    assert changed == {"eu.pem", "eu.key"}
    (folder / "ca.key").unlink()
    assert "ca.key" in await Cli().fails("tls", "init", "ap", "--dir", folder)


def test_certificates_pass_strict_verification_in_both_roles(folder):
    client = Tls(settings_of(folder, "us")).client()
    server = Tls(replace(settings_of(folder, "eu"), mutual=True)).server()
    for context in (client, server):
        context.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.wrap_bio(down, up, server_hostname="eu.example"),
        server.wrap_bio(up, down, server_side=True),
    )
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert [end.getpeercert()["subject"][0][0][1] for end in ends] == ["eu", "us"]


@pytest.mark.parametrize(
    ("setting", "file", "words"),
    [
        ("key_file", "us.key", "does not match"),
        ("key_file", "eu.pem", "PEM"),
        ("key_file", "missing", "cannot read"),
        ("key_file", "encrypted", "encrypted"),
        ("cert_file", "eu.key", "PEM"),
        ("ca_file", "missing", "cannot read"),
    ],
)
def test_unusable_files_name_their_setting(folder, setting, file, words):
    encrypted = read_pair(folder, "eu").key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"password"),
    )
    (folder / "encrypted").write_bytes(encrypted)
    with pytest.raises(ConfigError, match=words) as caught:
        Tls(replace(settings_of(folder, "eu"), **{setting: folder / file}))
    assert caught.value.field == f"tls.{setting}"


@pytest.mark.parametrize("setting", ["cert_file", "key_file"])
def test_huge_files_name_their_setting_and_the_limit(folder, setting):
    with (folder / "huge").open("wb") as file:
        file.truncate(16 * 2**20 + 1)
    with pytest.raises(ConfigError, match="16 MiB") as caught:
        Tls(replace(settings_of(folder, "eu"), **{setting: folder / "huge"}))
    assert caught.value.field == f"tls.{setting}"


def test_an_expired_certificate_is_a_problem(folder):
    assert not Tls(settings_of(folder, "eu")).problem()
    write_pair(folder, "eu", invalid_pairs(folder)["has expired"])
    assert "tls.cert_file" in Tls(settings_of(folder, "eu")).problem()


@pytest.mark.parametrize(
    ("days_left", "ca_days_left", "settings"),
    [(31, 31, []), (30, 31, ["cert_file"]), (1, 1, ["cert_file", "ca_file"]), (-1, 1, ["ca_file"])],
)
def test_warnings_last_from_30_days_before_expiry(tmp_path, days_left, ca_days_left, settings):
    now = datetime.now(UTC)
    authority = create_authority(now + timedelta(days=ca_days_left - CA_DAYS))
    issued_at = now + timedelta(days=days_left - 365)
    write_pair(tmp_path, "ca", authority)
    write_pair(tmp_path, "eu", issue(authority, "eu", ["127.0.0.1"], issued_at, 365))
    warnings = Tls(settings_of(tmp_path, "eu")).warnings("eu")
    for setting, (message, _) in zip(settings, warnings, strict=True):
        assert f"tls.{setting}" in message


def test_files_saved_on_windows_load(folder):
    expected = Tls(settings_of(folder, "eu")).expiry_s()
    for name, encoding in (("ca.pem", "utf-16"), ("eu.pem", "utf-8-sig"), ("eu.key", "utf-8-sig")):
        (folder / name).write_text((folder / name).read_text(), encoding, newline="\r\n")
    assert Tls(settings_of(folder, "eu")).expiry_s() == expected


@pytest.mark.parametrize(
    ("tls", "environment", "field"),
    [
        ({"cert_file": "c"}, {}, "tls.key_file"),
        ({"key_file": "k"}, {}, "tls.cert_file"),
        ({"cert_file": "c", "key_file": "k"}, {"TALLYRING_TLS_MUTUAL": "true"}, "tls.ca_file"),
        ({"cert_file": "c", "key_file": "k"}, {"TALLYRING_TLS_MUTUAL": "false"}, "ring.advertise"),
        ({}, {"TALLYRING_TLS_MUTUAL": "maybe"}, "tls.mutual"),
    ],
)
def test_inconsistent_settings_are_rejected(tls, environment, field, tmp_path):
    ring = {"name": "r", "secret_file": "s", "advertise": "http://eu:7401"}
    with pytest.raises(ConfigError) as caught:
        parse({"agent": {"region": "eu"}, "ring": ring, "tls": tls}, tmp_path, environment)
    assert caught.value.field == field
