"""What Helm decides from the state of a release. These tests need no node."""

import pytest

from tests.compatibility.agent_process import export_release
from tests.integration.kubernetes.cluster import running_cluster, wait_for
from tests.integration.kubernetes.manual import blocks
from tests.integration.kubernetes.region import UPGRADE, Region

UNCHECKED = f"{UPGRADE} --no-hooks"  # no node could run the check


@pytest.fixture(scope="module")
def control_plane(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("releases") / "cluster") as cluster:
        yield cluster


def layout_of(shell):
    """Whether the release has readers, and whether it keeps details in Redis."""
    objects = shell.get("deployments,statefulsets")
    (agent,) = objects["StatefulSet", "tallyring"]["spec"]["template"]["spec"]["containers"]
    details = {"name": "TALLYRING_REDIS_DETAILS", "value": "true"}
    return ("Deployment", "tallyring-readers") in objects, details in agent["env"]


def test_a_new_installation_keeps_its_readers_and_details(control_plane):
    region = Region(control_plane, "new")
    region.install(redis={"details": "auto"}, readers={"enabled": "auto"})
    assert layout_of(region.shell) == (True, True)
    for options, layout in (
        ("", (True, True)),
        ("--set readers.enabled=false,redis.details=false", (False, False)),
        ("", (True, True)),
    ):
        region.run(f"{UNCHECKED} {options}")
        assert layout_of(region.shell) == layout


def test_an_older_release_gains_readers_and_details_only_on_request(control_plane, tmp_path):
    shell, values = control_plane.namespace("older"), "--set region=eu,image=tallyring"
    released = export_release("91e760db", tmp_path, ["deploy/helm"])
    shell.run(f"helm install tallyring '{released}/deploy/helm' {values}")
    upgrade = "helm upgrade tallyring deploy/helm --no-hooks --set tls.allowPlaintext=true"
    for options in ("--reuse-values", values, values):
        shell.run(f"{upgrade} {options}")
        assert layout_of(shell) == (False, False)
    (shell.folder / "values.yaml").write_text(*blocks("Readers", "yaml"))
    shell.run(f"{upgrade} -f values.yaml {values}")
    assert layout_of(shell) == (True, True)


def test_groups_shards_and_volume_sizes_cannot_simply_change(control_plane):
    region = Region(control_plane, "fixed")
    region.install()
    wait_for(lambda: len(region.shell.get("pvc")), equals=2)
    for change, error in (
        ("agents.groups=2", "agents.groups: must stay 1"),
        ("shards=4", "shards: must stay 2"),
        ("agents.shard0Storage=200Gi", "agents.shard0Storage: must stay"),
    ):
        assert error in region.shell.attempt(f"{UNCHECKED} --set {change}").stderr


def test_pod_values_reach_every_pod_and_backup_credentials_only_the_agents(control_plane):
    region = Region(control_plane, "backups")
    region.install("Backups", pod={"nodeSelector": {"pool": "games"}})
    workloads = region.shell.get("statefulsets,deployments")
    assert len(workloads) == 3
    for (kind, _), workload in workloads.items():
        pod = workload["spec"]["template"]["spec"]
        assert ("tallyring-backup" in str(pod)) == (kind == "StatefulSet")
        assert pod["nodeSelector"] == {"pool": "games"}
