"""`tallyring tls init` creates a private CA and agent certificates."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.commands.common.credential_files import replace_file
from cluster.commands.common.terminal import CommandError, file_errors, safe, say

if TYPE_CHECKING:
    from cluster.commands.operations.certificate_authority import KeyPair

CA = "ca"
DAYS = 365
LOOPBACK = ("localhost", "127.0.0.1", "::1")


@click.group(epilog="Example: tallyring tls init eu=eu.example.com us=us.example.com")
def tls() -> None:
    """Create certificates for built-in TLS."""


@tls.command(epilog="Example: tallyring tls init eu=eu.example.com us=us.example.com,10.0.0.8")
@click.argument("agents", nargs=-1, required=True, metavar="NAME[=HOST,...]...")
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    default="tls",
    show_default=True,
    help="Output directory. A CA that is already there is reused.",
)
@click.option(
    "--days",
    type=click.IntRange(1, 3_650),
    default=DAYS,
    show_default=True,
    help="Validity of the agent certificates.",
)
@click.option("--renew", is_flag=True, help="Replace existing agent certificates and keys.")
def init(agents: tuple[str, ...], folder: Path, days: int, renew: bool) -> None:
    """Create a private CA and agent certificates.

    List every host name and IP address that peers and clients use for an agent. The default is
    NAME, or the previous hosts when renewing. Loopback addresses are always included. Run the
    command again to add agents.
    """
    hosts_by_name, pairs = issue_certificates(agents, folder, days, renew=renew)
    for name, pair in pairs.items():
        replace_file(folder / f"{name}.key", pair.key_pem, 0o600)
        replace_file(folder / f"{name}.pem", pair.certificate_pem, 0o644)
        subject = ", ".join(hosts_by_name.get(name, ["the CA"]))
        expiry = pair.certificate.not_valid_after_utc.date()
        say(safe(f"Wrote {folder / name}.pem and .key for {subject}; expires {expiry}"))
    first = next(iter(hosts_by_name))
    if (folder / first / "install.sh").exists():
        say("\nCopy each agent's folder to its machine, and run its install.sh again.")
    else:
        say("\nKeep ca.key private. Give each agent ca.pem and its own two files, for example:\n")
        click.echo("[tls]")
        for setting, file in (("cert", f"{first}.pem"), ("key", f"{first}.key"), ("ca", "ca.pem")):
            path = json.dumps(str(folder.absolute() / file), ensure_ascii=False)
            click.echo(f"{setting}_file = {path}")
    if renew:
        say("\nAgents and readers load replaced files without a restart. A proxy does not:")
        say("after copying the files, run `nginx -s reload` or `caddy reload --force`.")


def issue_certificates(
    agents: tuple[str, ...], folder: Path, days: int = DAYS, *, renew: bool
) -> tuple[dict[str, list[str]], dict[str, KeyPair]]:
    """The hosts and new key pairs by name, with a CA if `folder` has none. Writes nothing."""
    from cluster.commands.operations.certificate_authority import create_authority, issue

    now = datetime.now(UTC)
    with file_errors():
        hosts_by_name = _hosts_by_name(agents, folder, renew=renew)
        existing = _read_authority(folder, now)
        authority = existing or create_authority(now)
        pairs = {} if existing else {CA: authority}
        for name, hosts in hosts_by_name.items():
            try:
                pairs[name] = issue(authority, name, hosts, now, days)
            except ValueError as error:
                raise CommandError(f"{name}: {error}", "omit the scheme and port") from None
    return hosts_by_name, pairs


def _hosts_by_name(agents: tuple[str, ...], folder: Path, *, renew: bool) -> dict[str, list[str]]:
    from agent.config import NAME
    from agent.limits import AGENT_NAME_BYTES_MAX

    hosts_by_name: dict[str, list[str]] = {}
    for agent in agents:
        name, has_hosts, listed = agent.partition("=")
        if not NAME.fullmatch(name) or len(name) > AGENT_NAME_BYTES_MAX or name.lower() == CA:
            raise CommandError(
                f"NAME: {name!r} is invalid",
                f"use 1 to {AGENT_NAME_BYTES_MAX} characters from A-Z a-z 0-9 . _ -, except 'ca'",
            )
        if name in hosts_by_name:
            raise CommandError(f"NAME: {name!r} is repeated", "separate its hosts with commas")
        certificate = folder / f"{name}.pem"
        for path in (certificate, folder / f"{name}.key"):
            if path.exists() and not renew:
                raise CommandError(f"{path} already exists", "replace it with --renew")
        if has_hosts:
            hosts = [host.strip() for host in listed.split(",")]
        else:
            hosts = _hosts_in(certificate) if certificate.exists() else [name]
        hosts_by_name[name] = list(dict.fromkeys([*hosts, *LOOPBACK]))
    return hosts_by_name


def _hosts_in(path: Path) -> list[str]:
    from cryptography.x509 import SubjectAlternativeName

    from agent.errors import ConfigError
    from agent.tls import read_certificates

    try:
        certificate = read_certificates(path, "--renew")[0]
    except ConfigError as error:
        hint = f"to replace it, name its hosts: {path.stem}=HOST[,HOST...]"
        raise CommandError(f"--renew: {error.detail}", hint) from None
    return [
        str(host.value)
        for extension in certificate.extensions
        if isinstance(extension.value, SubjectAlternativeName)
        for host in extension.value
    ]


def _read_authority(folder: Path, now: datetime) -> KeyPair | None:
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    from agent.host.text_files import TextFileError, read_text
    from agent.tls import read_certificates
    from cluster.commands.operations.certificate_authority import KeyPair

    bundle, key_file = folder / "ca.pem", folder / "ca.key"
    if not bundle.exists() and not key_file.exists():
        return None
    hint = "use the directory in which this command created the CA, or a new --dir for a new CA"
    try:
        key = load_pem_private_key(read_text(key_file).encode(), None)
    except TextFileError as error:
        raise CommandError(str(error), hint) from None
    except (ValueError, TypeError):
        key = None
    if not isinstance(key, EllipticCurvePrivateKey):
        raise CommandError(f"{key_file} is not an unencrypted elliptic-curve key in PEM", hint)
    for certificate in read_certificates(bundle, "--dir"):
        if certificate.public_key() == key.public_key() and certificate.not_valid_after_utc > now:
            return KeyPair(certificate, key)
    raise CommandError(f"{bundle} has expired or does not match {key_file}", hint)
