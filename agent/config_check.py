"""Checks the files and URLs that a configuration names."""

from __future__ import annotations

from agent.config import EMBEDDED, Config
from agent.gossip.ring_secret import read_secrets
from agent.plaintext import check_encryption
from agent.ranks.url_options import check_url
from agent.service.tokens import TokenStore
from agent.tls import tls_of


def check_references(config: Config) -> None:
    """Raise ConfigError for what would end every process at its start. It contacts no server."""
    check_encryption(config)
    tls_of(config.tls)
    read_secrets(config.ring.secret_file)
    TokenStore(config.auth.tokens_file)
    if config.redis.url != EMBEDDED:
        check_url(config.redis.url)
