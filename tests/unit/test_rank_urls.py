"""What `redis.url` may say: one address, Sentinels, or a cluster."""

from __future__ import annotations

import ssl

import pytest

from agent.errors import ConfigError
from agent.ranks.client import RankClient
from agent.ranks.primary import Servers
from agent.ranks.rank_store import RankStore
from tests.integration.fixtures.projection_rig import config_of


def test_one_address_is_left_as_it_is() -> None:
    for url in ("redis://:pw@h:1/2?a=b", "rediss://h", "unix:///run/redis.sock"):
        assert Servers.of(url) == ("", url, (), "", None, None)


def test_sentinels_have_a_service_and_a_password_of_their_own() -> None:
    url = "redis+sentinel://me:p%40w@a:1,b,[::1]:3/main/2?sentinel_password=x&ssl_ca_certs=/ca"
    assert Servers.of(f"{url}&sentinel_username=watcher") == (
        "sentinel",
        "redis://me:p%40w@a:1/2?ssl_ca_certs=%2Fca",
        (("a", 1), ("b", 26379), ("::1", 3)),
        "main",
        "x",
        "watcher",
    )


def test_a_cluster_has_nodes_alone() -> None:
    made = Servers.of("rediss+cluster://a,b:7000")
    assert made[:3] == ("cluster", "rediss://a:6379/", (("a", 6379), ("b", 7000)))


def test_servers_are_asked_with_the_same_tls_options() -> None:
    url = "rediss+cluster://a?ssl_cert_reqs=none&ssl_check_hostname=no"
    context = RankClient(url, 1.0, 1).finder._endpoint.tls.context()
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_NONE, False)


@pytest.mark.parametrize(
    ("url", "why"),
    [
        ("redis+sentinel://a:1", "service name"),
        ("redis+cluster://a:1/3", "database 0"),
        ("redis+cluster://", "no server"),
        ("redis+cluster://a:x", "invalid port"),
        ("unix+cluster://a", "unsupported scheme"),
    ],
)
def test_what_can_not_be_used_says_why(url: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        Servers.of(url)


@pytest.mark.parametrize(
    ("url", "named"),
    [
        ("redis://:hunter2@h?ssl=true", "rediss://"),
        ("redis+cluster://h?tls=1", "rediss://"),
        ("redis://h?ssl_cert_reqs=none", "rediss://"),
        ("rediss://h?ssl_cert_reqs=CERT_NONE", "ssl_cert_reqs"),
        ("rediss://h?ssl_min_version=9", "ssl_min_version"),
        ("rediss://h?ssl_keyfile=k", "ssl_certfile"),
        ("redis://h?decode_responses=False", "decode_responses"),
        ("redis://h?retry=3", "retry"),
        ("redis://h?connection_class=x", "connection_class"),
        ("redis://h?protocol=4", "protocol"),
        ("redis://h?encoding=x", "encoding"),
        ("redis://h?socket_timeout=5s", "socket_timeout"),
        ("redis://h?timeout=nan", "timeout"),
        ("redis://h?path=/x", "scheme"),
        ("redis://a..b", "host"),
        ("redis://h:70000", "port"),
        ("redis+cluster://a,b:70000", "port"),
        ("redis+cluster://u:hunter2/x@h", "%2F"),
        ("redis://:[hunter2]@h", "%5B"),
        ("redis://:1?hunter2=x@h", "%3F"),
    ],
)
async def test_a_bad_url_is_a_configuration_error(tmp_path, url, named):
    with pytest.raises(ConfigError) as raised:
        await RankStore.open(config_of(tmp_path, url))
    assert named in f"{raised.value} {raised.value.hint}"
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    "url",
    [
        "unix:///run/r.sock?db=2&password=p@w",
        "redis://[::1]:1/2?socket_timeout=3&client_name=x&health_check_interval=0",
        "rediss+sentinel://a,b/main?sentinel_password=x&ssl_ca_certs=/ca&ssl_cert_reqs=none",
    ],
)
async def test_supported_options_are_accepted(tmp_path, url):
    store = await RankStore.open(config_of(tmp_path, url))
    assert store.url == url
    await store.close()
