"""Commands, tokens and secrets on real pods."""

import json

import pytest

from tests.integration.kubernetes.cluster import wait_for
from tests.integration.kubernetes.region import BOARD, UPGRADE, Region, is_ready

pytestmark = pytest.mark.timeout(1_500)
PASSWORD = "Rotate the Redis password"


def secret_of(region):
    return region.shell.get("secrets")["Secret", "tallyring"]["data"]


def accepts_token(region, token):
    """Whether each agent and reader accepts a token."""
    pods = region.pods("tallyring") | region.pods("tallyring-readers")
    connection = "--url https://127.0.0.1:7401 --ca-file /run/tallyring-tls/ca.crt"
    command = f"tallyring board show {BOARD} --token={token} {connection}"
    return [region.shell.succeeds(f"kubectl exec {pod} -- {command}") for pod in pods]


def valkey_accepts(region, password):
    ping = f"kubectl exec deployment/tallyring-valkey -- valkey-cli -a '{password}' ping"
    return "PONG" in region.shell.attempt(ping).stdout


def assert_clean_start(region):
    for name in region.pods("tallyring") | region.pods("tallyring-readers"):
        events = [json.loads(line) for line in region.run(f"kubectl logs {name}").splitlines()]
        assert events
        assert "secret_readable_by_all" not in {event["event"] for event in events}


def test_tokens_and_the_ring_secret_change_without_a_restart(cluster):
    region = Region(cluster)
    region.install()
    region.open()
    assert_clean_start(region)
    region.run("kubectl exec tallyring-0 -- tallyring check --config /etc/tallyring/agent.toml")
    before, pods = secret_of(region), region.identities()

    with region.playing():
        region.follow("Add or revoke a token", 0, **{">> tokens.toml": ">> tokens.toml 2> game"})
        token = (region.folder / "game").read_text().split()[-1]
        assert accepts_token(region, token) == [True] * 4
        mistake = region.shell.attempt("sh deploy/update-secret.sh tallyring token.toml")
        assert (mistake.returncode, "token.toml" in mistake.stderr) == (1, True)
        region.follow("Add or revoke a token", 1)
        assert accepts_token(region, token) == [False] * 4
        region.follow("Rotate the ring secret")

    after = secret_of(region)
    assert after["redis.password"] == before["redis.password"]
    assert after["ring.secret"] != before["ring.secret"]
    assert (region.identities(), set(region.restarts().values())) == (pods, {0})
    region.wait_until_healthy()


def test_redis_password_is_rotated_and_an_accidental_change_is_undone(cluster):
    region = Region(cluster)
    region.install()
    region.open()
    valkey = region.identities("pods -l app=tallyring-valkey")

    with region.playing():
        readers = region.identities("pods -l app=tallyring-readers")
        region.run("kubectl delete secret tallyring; openssl rand -hex 32 | head -c 64 > accident")
        region.run(
            "kubectl create secret generic tallyring --from-file=ring.secret"
            " --from-file=tokens.toml --from-file=redis.password=accident"
        )
        upgrade = f"{UPGRADE} --set settings.TALLYRING_AGENT_LOG_LEVEL=info --wait --timeout 60s"
        assert not region.shell.succeeds(upgrade)
        serving = {name for name, pod in region.pods("tallyring-readers").items() if is_ready(pod)}
        assert serving == readers.keys()
        wait_for(lambda: region.status() != "healthy")
        region.follow(PASSWORD, 3, 1)
    region.wait_until_healthy()

    old = (region.folder / "redis.password").read_text()
    with region.playing():
        region.follow(PASSWORD, 0, 1, 2)
    new = (region.folder / "redis.password").read_text()
    assert (valkey_accepts(region, old), valkey_accepts(region, new)) == (False, True)
    assert region.identities("pods -l app=tallyring-valkey") == valkey
    memory = region.run(f"kubectl exec deployment/tallyring-valkey -- valkey-cli -a {new} info")
    assert ("maxmemory:0" in memory, "maxmemory_policy:noeviction" in memory) == (False, True)
    region.wait_until_healthy()
