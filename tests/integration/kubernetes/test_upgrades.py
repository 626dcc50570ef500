"""Upgrades on real pods: of values, of the previous chart, and of the Kustomize files."""

import shutil
import time
from pathlib import Path

import pytest
import yaml

from tests.integration.kubernetes.cluster import wait_for
from tests.integration.kubernetes.manual import IMAGE, RELEASED_IMAGE, blocks
from tests.integration.kubernetes.region import SMALL, SMALL_REQUESTS, UPGRADE, Region
from tests.unit.documents import ROOT, fences, sections

pytestmark = pytest.mark.timeout(1_500)
INVALID = "--set settings.TALLYRING_AGENT_LOG_LEVEL=loud"
CHANGE = "--set settings.TALLYRING_AGENT_LOG_LEVEL=info"
BOTH = ["tallyring-0", "tallyring-1"]
FROZEN_S = 85  # longer than a usual liveness probe would allow


def restart_in_place(region, pod):
    """Kill a pod's container, and wait until the kubelet has started it again and it is ready."""
    restarts = region.restarts()[pod]
    region.signal_container(pod, "KILL")
    wait_for(lambda: region.restarts()[pod] > restarts and pod in region.ready_agents())


def test_invalid_settings_stop_no_pod_and_reach_no_old_pod(cluster):
    region = Region(cluster)
    region.install()
    region.open()
    pods = region.identities()
    with region.playing():
        rejection = region.shell.attempt(f"{UPGRADE} {INVALID}")
        assert rejection.returncode == 1
        assert "TALLYRING_AGENT_LOG_LEVEL" in rejection.stdout + rejection.stderr
        assert "TALLYRING_AGENT_LOG_LEVEL" in region.run("kubectl logs job/tallyring-check")
        assert not region.shell.succeeds(f"{UPGRADE} --set image=wrong --timeout 10s")
        assert region.identities() == pods

        region.run(f"{UPGRADE} {INVALID} --no-hooks")
        wait_for(lambda: region.restarts().get("tallyring-1", 0) > 0)

    with region.playing(may_fail=("writes", "reads")):  # the last working agent restarts
        restart_in_place(region, "tallyring-0")
        assert "repair=true" in region.shell.attempt(UPGRADE).stderr
        region.run(f"{UPGRADE} --set repair=true")
        region.wait_until_healthy()


def test_slow_pod_is_not_killed_and_blocks_upgrades(cluster):
    region = Region(cluster)
    region.install()
    region.open()
    pods = region.identities()
    with region.playing(may_fail=("writes", "reads")):  # until its readiness probe has failed
        region.signal_container("tallyring-0", "STOP")
        frozen_s = time.monotonic()
        wait_for(region.ready_agents, equals=["tallyring-1"])
        assert "tallyring-0 is not ready" in region.shell.attempt(f"{UPGRADE} {CHANGE}").stderr
        time.sleep(max(0, frozen_s + FROZEN_S - time.monotonic()))
        region.signal_container("tallyring-0", "CONT")
        region.wait_until_healthy()
    assert (region.identities(), set(region.restarts().values())) == (pods, {0})

    with region.playing():
        region.set_values(settings={"TALLYRING_AGENT_LOG_LEVEL": "info"})
        region.follow("Upgrade")
        region.wait_until_healthy()
    assert all(region.identities()[name] != pods[name] for name in BOTH)


def test_stalled_first_installation_is_repaired(cluster):
    region = Region(cluster)
    region.install(image=f"{IMAGE}-missing")
    wait_for(lambda: sorted(region.pods("tallyring")), equals=BOTH)
    region.set_values(image=IMAGE)
    (command,) = blocks("Repair a first installation")
    assert command.strip() in region.follow("Upgrade")
    region.run(command)
    region.open()


def test_upgrade_from_the_released_chart_keeps_volumes_and_secrets(cluster, released_tree):
    region = Region(cluster)
    released_page = (released_tree / "docs/operations/kubernetes.md").read_text()
    install = [it.body for it in fences(sections(released_page, 2)["Install"]) if it.info == "sh"]
    region.set_values(**SMALL_REQUESTS, region="eu", image=RELEASED_IMAGE)
    region.run("".join(install).replace("deploy/", f"{released_tree}/deploy/"))
    region.open()

    def kept():
        objects = region.shell.get("secrets,configmaps")
        data = objects["Secret", "tallyring"]["data"], objects["ConfigMap", "tallyring"]["data"]
        return region.identities("pvc"), region.identities("pods -l app=tallyring-valkey"), data

    before = kept()
    with region.playing():
        region.run(f"helm upgrade tallyring deploy/helm --reuse-values --set image={IMAGE}")
        region.wait_until_healthy()
        assert kept() == before
        region.run("helm rollback tallyring")
        region.wait_until_healthy()
        region.set_values(image=IMAGE)
        region.follow("Upgrade")
        region.wait_until_healthy()
    assert kept() == before
    for pod in (region.pods("tallyring") | region.pods("tallyring-readers")).values():
        assert pod["spec"]["containers"][0]["image"] == IMAGE


def write_overlay(region, files, *, has_readers):
    """The page's overlay for a lone region, with requests that fit on the nodes."""
    overlay = blocks("Without Helm", "yaml")[0].replace("0.eu.example.com", "1.us.example.com")
    overlay = yaml.safe_load(overlay)
    if not has_readers:
        del overlay["components"]
    path = "/spec/template/spec/containers/0/resources"
    patch = yaml.safe_dump([{"op": "replace", "path": path, "value": SMALL}])
    overlay["patches"] = [{"target": {"kind": "StatefulSet|Deployment"}, "patch": patch}]
    (region.folder / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
    shutil.copytree(files, region.folder / "tallyring/deploy/kubernetes", dirs_exist_ok=True)


def test_kustomize_files_upgrade_an_installation_and_add_readers(cluster):
    """`released/` is deploy/kubernetes as it was before the chart."""
    region = Region(cluster, "us")
    write_overlay(region, Path(__file__).with_name("released"), has_readers=False)
    region.run("sh deploy/secrets.sh .")
    region.follow("Without Helm")
    region.open()
    kept = region.identities("pvc"), region.identities("pods -l app=tallyring-valkey")

    with region.playing(region.route("tallyring", "tallyring")):
        write_overlay(region, ROOT / "deploy/kubernetes", has_readers=True)
        region.run("kubectl apply -k .")
        region.wait_until_healthy()
    assert (region.identities("pvc"), region.identities("pods -l app=tallyring-valkey")) == kept
    with region.playing():
        region.run("kubectl delete pod tallyring-0")
        region.wait_until_healthy()
