"""Certificates as other CAs issue them: with restricted purposes, or from an intermediate."""

import asyncio
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from subprocess import PIPE

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID as Purpose
from tallyring._http.tls import Trust

from agent import tls
from agent.errors import ConfigError
from agent.tls import Tls
from cluster.commands.operations.certificate_authority import KeyPair, create_authority, issue
from tests.integration.api.test_tls import settings_of, write_pair
from tests.integration.fixtures.node_rig import NODE
from tests.unit.client_types import FOLDER


def reissue(pair, issuer, purposes=None):
    """The same subject and key, signed by `issuer`, with these extended key usages or none."""
    old = pair.certificate
    builder = x509.CertificateBuilder(
        issuer.certificate.subject,
        old.subject,
        old.public_key(),
        x509.random_serial_number(),
        old.not_valid_before_utc,
        old.not_valid_after_utc,
    )
    issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key())
    builder = builder.add_extension(issuer_id, critical=False)
    for extension in old.extensions:
        if not isinstance(extension.value, x509.ExtendedKeyUsage | x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(extension.value, extension.critical)
    if purposes:
        builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    return KeyPair(builder.sign(issuer.key, hashes.SHA256()), pair.key)


def authority():
    return create_authority(datetime.now(UTC))


def leaf(issuer):
    return issue(issuer, "eu", ["127.0.0.1"], datetime.now(UTC), 1)


def mutual_settings(folder, ca):
    write_pair(folder, "ca", ca)
    write_pair(folder, "eu", leaf(ca))
    return replace(settings_of(folder, "eu"), mutual=True)


def handshake(client, server):
    """Connect in memory, and return the certificate that the server received."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.wrap_bio(down, up, server_hostname="127.0.0.1"),
        server.wrap_bio(up, down, server_side=True),
    )
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[1].getpeercert()


@pytest.mark.parametrize(
    ("purposes", "missing"),
    [
        ([Purpose.SERVER_AUTH], "clientAuth"),
        ([Purpose.SERVER_AUTH, Purpose.ANY_EXTENDED_KEY_USAGE], "clientAuth"),
        ([Purpose.CLIENT_AUTH], "serverAuth"),
    ],
)
def test_renewal_without_a_needed_purpose_keeps_the_old_files(
    tmp_path, monkeypatch, purposes, missing
):
    monkeypatch.setattr(tls, "RELOAD_S", 0)
    ca = authority()
    settings = mutual_settings(tmp_path, ca)
    files = Tls(settings)
    before = handshake(files.client(), files.server())

    write_pair(tmp_path, "eu", reissue(leaf(ca), ca, purposes))
    assert missing in files.problem()
    assert handshake(files.client(), files.server()) == before
    with pytest.raises(ConfigError, match=missing) as caught:
        Tls(settings)
    assert caught.value.field == "tls.cert_file"

    write_pair(tmp_path, "eu", reissue(leaf(ca), ca))  # no extension allows every purpose
    assert not files.problem()
    assert handshake(files.client(), files.server())["serialNumber"] != before["serialNumber"]


def test_only_mutual_tls_needs_client_auth(tmp_path):
    ca = authority()
    settings = replace(mutual_settings(tmp_path, ca), mutual=False)
    write_pair(tmp_path, "eu", reissue(leaf(ca), ca, [Purpose.SERVER_AUTH]))
    files = Tls(settings)
    assert not files.problem()
    assert handshake(files.client(), files.server()) is None


def test_an_intermediate_restricts_the_purposes(tmp_path):
    intermediate = reissue(authority(), authority(), [Purpose.SERVER_AUTH])
    settings = mutual_settings(tmp_path, intermediate)
    settings.cert_file.write_bytes(settings.cert_file.read_bytes() + intermediate.certificate_pem)
    with pytest.raises(ConfigError, match="clientAuth"):
        Tls(settings)


@pytest.mark.parametrize("sends_intermediate", [False, True])
def test_peers_trust_an_intermediate_without_its_root(tmp_path, sends_intermediate):
    root = authority()
    intermediate = reissue(authority(), root)
    settings = mutual_settings(tmp_path, intermediate)
    if sends_intermediate:
        chain = settings.cert_file.read_bytes() + intermediate.certificate_pem
        settings.cert_file.write_bytes(chain)
    files = Tls(settings)
    assert handshake(files.client(), files.server())["subject"] == ((("commonName", "eu"),),)

    write_pair(tmp_path, "other", leaf(root))
    other = Tls(settings_of(tmp_path, "other"))
    for client, server in ((files, other), (other, files)):
        with pytest.raises(ssl.SSLCertVerificationError):
            handshake(client.client(), server.server())


def test_python_client_trusts_an_intermediate_without_its_root(tmp_path):
    settings = mutual_settings(tmp_path, reissue(authority(), authority()))
    trust = Trust(None, settings.ca_file, is_needed=True)
    assert handshake(trust.context(), Tls(settings).server()) is None


@pytest.mark.skipif(NODE is None, reason="node is not installed")
async def test_typescript_client_trusts_an_intermediate_without_its_root(tmp_path):
    settings = mutual_settings(tmp_path, reissue(authority(), authority()))

    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        writer.close()

    script = """
        import { withCaFile } from "tallyring-client/tls";
        console.log((await withCaFile(process.argv[1])(process.argv[2], {})).status);
    """
    async with await asyncio.start_server(
        respond, "127.0.0.1", 0, ssl=Tls(settings).server()
    ) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        command = (NODE, "--input-type=module", "-e", script, settings.ca_file, url)
        node = await asyncio.create_subprocess_exec(*command, cwd=FOLDER, stdout=PIPE)
        assert (await node.communicate())[0] == b"204\n"
