"""Certificates as other CAs issue them: with restricted purposes, or from an intermediate."""

import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID as Purpose

from agent import tls
from agent.errors import ConfigError
from agent.tls import Tls
from cluster.certificate_authority import KeyPair, create_authority, issue
from tests.integration.test_tls import settings_of, write_pair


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
