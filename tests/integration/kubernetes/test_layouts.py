"""Regions, groups, receivers, splits, volumes and restores on real pods."""

import json
from datetime import UTC, datetime
from functools import partial

import pytest

from tests.integration.kubernetes.cluster import wait_for
from tests.integration.kubernetes.region import BOARD, UPGRADE, Region

pytestmark = pytest.mark.timeout(1_500)
OUTAGE = ("writes", "reads")


def test_two_regions_with_tls_groups_and_receivers_lose_a_pod_and_certify(cluster):
    layout = {"agents": {"groups": 2}, "receivers": 1, "readers": {"min": 1}}
    eu = Region(cluster)
    eu.install("More regions", "TLS", **layout)
    eu.wait_for_pods()
    us = Region(cluster, "us", like=eu)
    us.install("More regions", "TLS", **layout)
    us.wait_until_healthy()
    eu.open()

    with eu.playing(*(region.route("tallyring-receivers") for region in (eu, us))):
        eu.run("kubectl delete pod tallyring-g0-0")
        us.run("kubectl delete pod tallyring-g1-1")
        for region in (eu, us):
            region.wait_until_healthy()
        us.set_values(settings={"TALLYRING_AGENT_LOG_LEVEL": "info"})
        us.follow("Upgrade")
        us.wait_until_healthy()

    start = f"{datetime.now(UTC):%FT%TZ}"
    eu.tallyring(f"board create cup --rule sum --window season:s,start={start},end=45s,grace=1s")
    eu.run(eu.connected("for n in 1 2 3 4; do tallyring add cup m$n $n; done"))
    certificates = set()
    for region in (eu, us):
        show = region.connected("tallyring final show cup season:s --json")
        wait_for(partial(region.shell.succeeds, show))
        final = json.loads(region.run(show))
        assert [row["score"] for row in final["entries"]] == [4, 3, 2, 1]
        certificates.add((final["certificate"]["hash"], final["certificate"]["mode"]))
    assert [mode for _, mode in certificates] == ["unanimous"]


def test_shards_are_added_and_volumes_grow_with_an_external_redis(cluster):
    elsewhere = Region(cluster, "redis")  # only its Valkey runs
    elsewhere.install(readers={"enabled": False}, redis={"password": False})
    elsewhere.run("kubectl delete statefulset tallyring")
    region = Region(cluster)
    region.install("External Redis", shards=1)
    (region.folder / "redis.url").write_text("redis://tallyring-valkey.redis.svc:6379/0")
    region.run("sh deploy/update-secret.sh tallyring redis.url")
    region.open()
    assert region.pods("tallyring-valkey") == {}

    old_readers = region.pods("tallyring-readers").keys()
    with region.playing(may_fail=OUTAGE):
        region.set_values(shards=2)
        region.follow("Add shards")
        assert not old_readers & region.pods("tallyring-readers").keys()
        region.wait_until_healthy()
    assert " of 2 has " in region.run("kubectl logs tallyring-0 -c split")

    with region.playing():
        region.follow("Upgrade")
        region.wait_until_healthy()
        assert "initContainers" not in region.pods()["tallyring-0"]["spec"]
        kept = region.identities("pods,pvc -l app")
        region.set_values(agents={"shard0Storage": "200Gi"})
        region.follow("Grow the volumes")
        region.wait_until_healthy()
        assert region.identities("pods,pvc -l app") == kept


def test_lone_region_restores_its_backup_after_losing_every_volume(cluster):
    region = Region(cluster)
    region.run(
        f"kubectl create secret generic tallyring-backup --from-env-file={cluster.state}/s3.env"
    )
    region.install("Backups")
    region.open()

    def play_and_upload():
        region.play_briefly()
        wait_for(lambda: "all writes are uploaded" in " ".join(region.tallyring("status").split()))

    play_and_upload()
    volumes = region.identities("pvc")
    region.run("kubectl delete pvc -l app=tallyring --wait=false")
    region.run("kubectl delete pod -l app=tallyring")
    region.wait_until_healthy()
    assert not {*volumes.values()} & {*region.identities("pvc").values()}

    play_and_upload()
    region.follow("Restore")
    region.wait_until_healthy()
    region.play_briefly()


def test_readers_serve_while_every_disk_is_full(cluster):
    region = Region(cluster)
    region.install()
    region.open()
    region.play_briefly()
    totals = json.loads((region.folder / "totals.json").read_text())

    region.run(f"{UPGRADE} --set-string settings.TALLYRING_AGENT_DISK_FREE_MIN_BYTES={2**60}")
    region.run("kubectl scale statefulset tallyring --replicas 0")
    wait_for(lambda: region.pods("tallyring"), equals={})
    region.run("kubectl scale statefulset tallyring --replicas 2")
    through_readers = f"{region.variables}export TALLYRING_URL={region.url('tallyring-readers')}\n"
    wait_for(lambda: "disk" in region.shell.attempt(f"{through_readers}tallyring status").stdout)
    assert region.ready_agents() == []
    top = json.loads(region.run(f"{through_readers}tallyring top {BOARD} --limit 100 --json"))
    assert {row["member"]: row["score"] for row in top["entries"]} == totals
