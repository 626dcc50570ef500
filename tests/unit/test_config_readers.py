"""The settings of the readers that an agent runs."""

from pathlib import Path

import pytest

from agent.config import parse
from agent.errors import ConfigError


def config_with(**agent):
    ring = {"name": "game", "secret_file": "ring.secret", "shards": agent.pop("shards", 1)}
    return parse({"agent": {"region": "eu", "readers": 2} | agent, "ring": ring}, Path(), {})


@pytest.mark.parametrize(
    ("settings", "address"),
    [
        ({}, "127.0.0.1:7501"),
        ({"listen": "[::]:7402", "shards": 64}, "[::]:7502"),
        ({"readers_listen": "10.0.0.7:8443"}, "10.0.0.7:8443"),
    ],
)
def test_address_follows_the_agent_unless_it_is_set(settings, address):
    assert config_with(**settings).readers_listen == address


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"readers": -1}, "agent.readers"),
        ({"readers": 257}, "agent.readers"),
        ({"readers": True}, "agent.readers"),
        ({"listen": "127.0.0.1:0"}, "agent.listen"),
        ({"listen": "127.0.0.1:65500"}, "agent.readers_listen"),
        ({"readers_listen": "7501"}, "agent.readers_listen"),
        ({"readers_listen": "127.0.0.1:0"}, "agent.readers_listen"),
        ({"readers_listen": "127.0.0.1:7402", "shards": 2}, "agent.readers_listen"),
    ],
)
def test_invalid_setting_is_named(settings, field):
    with pytest.raises(ConfigError, match=f"^{field}: "):
        config_with(**settings)


def test_high_port_stays_valid_without_readers():
    assert config_with(listen="127.0.0.1:65500", readers=0).listen[1] == 65500
