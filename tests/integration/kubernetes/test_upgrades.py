"""Upgrades on real pods: of values, of the previous chart, and of the Kustomize files."""

import shutil
import time

import pytest
import yaml

from tests.integration.kubernetes.cluster import wait_for
from tests.integration.kubernetes.manual import IMAGE, RELEASED_IMAGE, blocks
from tests.integration.kubernetes.region import SMALL, SMALL_REQUESTS, UPGRADE, Region
from tests.releases import PREVIOUS_VERSION
from tests.unit.documents import ROOT, fences, sections

pytestmark = pytest.mark.timeout(1_500)
INVALID = "--set settings.TALLYRING_AGENT_LOG_LEVEL=loud"
CHANGE = "--set settings.TALLYRING_AGENT_LOG_LEVEL=info"
BOTH = ["tallyring-0", "tallyring-1"]
FROZEN_S = 85  # longer than a usual liveness probe would allow
FILES = ROOT / "deploy/kubernetes"
(OVERLAY,) = blocks("Without Helm", "yaml")
PING = "kubectl exec deployment/tallyring-valkey -- valkey-cli ping"


def released_blocks(released_tree, heading, language="sh"):
    text = (released_tree / "docs/operations/kubernetes.md").read_text()
    return [fence.body for fence in fences(sections(text, 2)[heading]) if fence.info == language]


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


def test_upgrade_from_the_released_chart_keeps_its_data_and_switches_to_tls(cluster, released_tree):
    region = Region(cluster)
    region.has_tls = False
    install = released_blocks(released_tree, "Install")
    region.set_values(**SMALL_REQUESTS, region="eu", image=RELEASED_IMAGE)
    region.run("".join(install).replace("deploy/", f"{released_tree}/deploy/"))
    region.open()

    def kept():
        objects = region.shell.get("secrets,configmaps")
        settings = objects["ConfigMap", "tallyring"]["data"]
        settings.pop("TALLYRING_TLS_ALLOW_PLAINTEXT", None)
        data = objects["Secret", "tallyring"]["data"], settings
        return region.identities("pvc"), region.identities("pods -l app=tallyring-valkey"), data

    before, pods = kept(), region.identities()
    upgrade = f"helm upgrade tallyring deploy/helm --reuse-values --set image={IMAGE}"
    with region.playing():
        assert "tls.allowPlaintext" in region.shell.attempt(upgrade).stderr
        assert region.identities() == pods
        region.run(f"{upgrade} --set tls.allowPlaintext=true")
        region.wait_until_healthy()
        assert kept() == before
        region.run("helm rollback tallyring")
        region.wait_until_healthy()
        region.set_values("Without TLS", image=IMAGE)
        region.follow("Upgrade")
        region.wait_until_healthy()
    assert kept() == before
    for pod in (region.pods("tallyring") | region.pods("tallyring-readers")).values():
        assert pod["spec"]["containers"][0]["image"] == IMAGE

    with region.playing():
        region.create_certificate()
        region.set_values("Install")
        region.follow("Upgrade")
        region.wait_until_healthy()
    region.has_tls = True
    with region.playing():
        region.set_values(tls={"allowPlaintext": False})
        region.follow("Upgrade")
        region.wait_until_healthy()
    region.has_tls = False
    assert "requires TLS" in region.status()


def write_overlay(region, files, text, *literals):
    """A page's overlay for a lone region, with requests that fit on the nodes."""
    overlay = yaml.safe_load(text.replace("0.eu.example.com", "1.us.example.com"))
    overlay["configMapGenerator"][0]["literals"] += literals
    path = "/spec/template/spec/containers/0/resources"
    patch = yaml.safe_dump([{"op": "replace", "path": path, "value": SMALL}])
    overlay["patches"] = [{"target": {"kind": "StatefulSet|Deployment"}, "patch": patch}]
    (region.folder / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
    shutil.copytree(files, region.folder / "tallyring/deploy/kubernetes", dirs_exist_ok=True)


def test_kustomize_files_install_a_region_with_tls_and_a_redis_password(cluster):
    region = Region(cluster, "us")
    write_overlay(region, FILES, OVERLAY)
    region.run("sh deploy/secrets.sh .")
    region.follow("Without Helm", default="us")
    region.open()
    assert "NOAUTH" in region.shell.attempt(PING).stdout
    with region.playing():
        region.run("kubectl delete pod tallyring-0")
        region.wait_until_healthy()


def test_kustomize_files_upgrade_a_released_installation(cluster, released_tree):
    region = Region(cluster, "us")
    region.has_tls = False
    (released_overlay,) = released_blocks(released_tree, "Without Helm", "yaml")
    write_overlay(region, released_tree / "deploy/kubernetes", released_overlay)
    region.run("sh deploy/secrets.sh .")
    region.run("".join(released_blocks(released_tree, "Without Helm")))
    region.open()
    volumes = region.identities("pvc")

    with region.playing(may_fail=("reads",)):
        region.follow("Upgrade from the files of 0.10")
        overlay = released_overlay.replace(PREVIOUS_VERSION, IMAGE.rpartition(":")[2])
        write_overlay(region, FILES, overlay, "TALLYRING_TLS_ALLOW_PLAINTEXT=true")
        region.follow("Without Helm", 1, default="us")
        region.wait_until_healthy()
    region.has_tls = True
    with region.playing():
        write_overlay(region, FILES, OVERLAY)
        region.run("kubectl apply -k .")
        region.wait_until_healthy()
    assert region.identities("pvc") == volumes
    assert "NOAUTH" in region.shell.attempt(PING).stdout
