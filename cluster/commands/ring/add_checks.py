"""Checks of a new agent's configuration that need no running agent."""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from agent.config import Config
from agent.tls import describe, tls_of
from cluster.commands.common.terminal import CommandError


def needed_files(config: Config) -> list[Path]:
    """The files that the configuration refers to."""
    tls = config.tls
    files = (
        config.ring.secret_file,
        config.auth.tokens_file,
        tls.ca_file,
        tls.cert_file,
        tls.key_file,
    )
    return [file for file in files if file is not None]


def check_files_exist(config: Config) -> None:
    """Name all missing files at once, so that they can be copied together."""
    if missing := [file for file in needed_files(config) if not os.path.exists(file)]:  # noqa: PTH110 -- Path.exists raises without permission
        hint = "copy them to this machine"
        if config.tls.cert_file in missing:
            hint += f"; {certificate_hint(config)}"
        raise CommandError(f"the new agent lacks these files: {', '.join(map(str, missing))}", hint)


def certificate_hint(config: Config) -> str:
    """How to issue a certificate for the advertised address."""
    command = f"tallyring tls init {config.name}={urlsplit(config.advertise).hostname} --dir DIR"
    return f"to issue the certificate, run '{command}', where DIR has the ring's ca.key"


def certificate_problem(config: Config) -> str:
    """Why a peer with the same CAs would reject the agent's certificate; empty if it would not."""
    tls, url = tls_of(config.tls), urlsplit(config.advertise)
    client_context, server_context = tls.client(), tls.server()
    if client_context is None or server_context is None or url.scheme != "https":
        return ""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server, server_hostname=url.hostname)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (client, server, client):  # the client verifies the server's first flight
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as error:
        return f"peers would reject {config.tls.cert_file}: {describe(error)}"
    return ""
