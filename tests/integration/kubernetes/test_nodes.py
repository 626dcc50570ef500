"""Drained and lost nodes, and changes of the number of replicas, on real pods."""

import json
import re
from pathlib import Path

import pytest

from tests.integration.kubernetes.cluster import running_cluster, wait_for
from tests.integration.kubernetes.manual import blocks
from tests.integration.kubernetes.region import UPGRADE, Region

pytestmark = pytest.mark.timeout(1_500)
KUBELET_SETTINGS = (
    *("vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops"),
    *("kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes", "net/ipv4/ip_forward"),
)


@pytest.fixture
def cluster(images, tmp_path):
    """A cluster for one test, which may change its nodes."""
    with running_cluster(tmp_path / "cluster", images) as running:
        running.add_nodes(a="a", b="b")
        yield running
        running.save_diagnosis(tmp_path)


def pods_on(region, node, app=None):
    return [name for name, pod in region.pods(app).items() if pod["spec"].get("nodeName") == node]


def active_agents(region):
    ring = json.loads(region.tallyring("ring status --json"))
    return sorted(agent["name"] for agent in ring["members"] if agent["status"] == "active")


def test_drain_stops_one_replica_and_waits_with_the_other(cluster):
    region = Region(cluster)
    region.install()
    region.open()
    ranks_node, other_node = "ab" if pods_on(region, "a", "tallyring-valkey") else "ba"

    with region.playing():
        region.follow("Drain a node", 0, NODE=other_node)
        assert pods_on(region, other_node) == []
        (survivor,) = region.ready_agents()
        second_drain = f"kubectl drain {ranks_node} --delete-emptydir-data --timeout 10s"
        blocked = region.shell.attempt(f"{second_drain} --pod-selector app=tallyring")
        assert "disruption budget" in blocked.stderr
        assert region.ready_agents() == [survivor]
        region.follow("Drain a node", 1, NODE="a b")
        region.wait_until_healthy()

    with region.playing(may_fail=("reads",)):  # Valkey moves, and is rebuilt
        region.follow("Drain a node", NODE=ranks_node)
        region.wait_until_healthy()


@pytest.mark.parametrize("is_removed", [True, False], ids=["removed", "kept"])
def test_pod_returns_after_losing_its_node_and_volume(cluster, is_removed):
    region = Region(cluster)
    region.install()
    region.open()
    (pod,) = pods_on(region, "b", "tallyring")
    region.play_briefly()
    lost_pods = pods_on(region, "b")
    lost_addresses = [region.pods()[name]["status"]["podIP"] for name in lost_pods]

    cluster.lose_node("b")
    with region.playing(may_fail=("writes", "reads")):  # until Kubernetes notices the loss
        wait_for(lambda: pod not in region.ready_agents())
        wait_for(lambda: f"eu-{pod} is down" in region.status())
        if is_removed:
            advice = re.search(r"'tallyring\s+(ring\s+remove\s+\S+)'", region.status())
            region.tallyring(" ".join(advice[1].split()))
        cluster.add_nodes(c="b")
        region.follow("Replace a lost node", NODE="b", POD=pod)
        region.wait_until_healthy()
    assert pods_on(region, "c", "tallyring") == [pod]
    agents = active_agents(region)
    assert (len(agents), f"eu-{pod}" in agents) == (2, not is_removed)

    # The kernel remembers unanswered connections for two minutes, and would route a new one from
    # the same port to the lost pod again.
    forget = [f"conntrack --delete --reply-src {address}" for address in lost_addresses]
    assert "UNREPLIED" in "".join(region.shell.attempt(command).stdout for command in forget)
    with region.playing():  # while the other pod restarts, the new one must have every total
        region.set_values(settings={"TALLYRING_AGENT_LOG_LEVEL": "info"})
        region.follow("Upgrade")
        region.wait_until_healthy()


def test_replicas_are_lowered_and_raised(cluster):
    cluster.add_nodes(c="c")  # with fewer zones, the two pods that remain might share one
    region = Region(cluster)
    region.install(agents={"replicas": 3})
    region.open()
    volumes = region.identities("pvc")
    with region.playing():
        forward, leave = blocks("Lower the number of replicas")
        region.run(region.connected(leave, forward))
        wait_for(region.ready_agents, equals=["tallyring-0", "tallyring-1"])
        assert "tallyring-2" in region.shell.attempt(UPGRADE).stderr
        region.set_values(agents={"replicas": 2})
        region.follow("Upgrade")
        region.wait_until_healthy()
        assert active_agents(region) == ["eu-tallyring-0", "eu-tallyring-1"]

        region.set_values(agents={"replicas": 3})
        region.follow("Upgrade")
        region.wait_until_healthy()
    assert active_agents(region) == ["eu-tallyring-0", "eu-tallyring-1", "eu-tallyring-2_2"]
    assert region.identities("pvc") == volumes


def test_pod_moves_if_the_remaining_replicas_share_a_zone(cluster):
    region = Region(cluster)
    region.run("kubectl cordon b")
    region.install(agents={"acrossZones": False})
    region.open()
    region.run("kubectl uncordon b")
    region.set_values(agents={"replicas": 3, "acrossZones": True})
    region.follow("Upgrade")
    region.wait_until_healthy()
    assert pods_on(region, "a", "tallyring") == ["tallyring-0", "tallyring-1"]

    with region.playing():
        forward, leave = blocks("Lower the number of replicas")
        region.run(region.connected(leave, forward))
        region.set_values(agents={"replicas": 2})
        region.follow("Upgrade")
        reason = "didn't match pod topology spread constraints"
        wait_for(lambda: reason in region.shell.attempt("kubectl describe pod tallyring-1").stdout)
        assert region.ready_agents() == ["tallyring-0"]

        start, forward, move = blocks("Move a pod to another zone")
        region.run(start)
        assert region.ready_agents() == ["tallyring-0", "tallyring-1"]
        region.run(region.connected(move, forward))
        region.wait_until_healthy()
    assert pods_on(region, "b", "tallyring") == ["tallyring-1"]
    assert active_agents(region) == ["eu-tallyring-0", "eu-tallyring-1_2"]


def cgroups_beside_clusters():
    """The children of this process's cgroups, except for the clusters of all running tests."""
    children = []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controller, path = line.split(":")
        parent = Path("/sys/fs/cgroup", controller.removeprefix("name="), path.lstrip("/"))
        children += filter(Path.is_dir, parent.iterdir()) if controller else ()
    return sorted(each for each in children if not each.name.startswith("tallyring-cluster-"))


def test_cluster_changes_nothing_outside_its_namespaces_and_cgroups(images, tmp_path):
    def host():
        settings = {name: Path("/proc/sys", name).read_text() for name in KUBELET_SETTINGS}
        files = ("/etc/resolv.conf", "/proc/self/mounts", "/proc/net/route")
        folders = ("/var/lib/kubelet", "/var/lib/cni", "/run/containerd", "/var/log/pods")
        return (
            settings,
            {file: Path(file).read_text() for file in files},
            [folder for folder in folders if Path(folder).exists()],
            sorted(Path("/sys/class/net").iterdir()),
            cgroups_beside_clusters(),
        )

    before = host()
    with running_cluster(tmp_path / "cluster", images) as cluster:
        cluster.add_nodes(a="a")
        region = Region(cluster)
        region.install()
        region.open()
        assert host() == before
        assert region.run("ip route show default") == ""
        cgroups = [*map(Path, (cluster.state / "cgroups").read_text().split())]
        assert cgroups
        assert all((folder / "node-a/kubepods").is_dir() for folder in cgroups)
    assert host() == before
    assert not any(folder.exists() for folder in cgroups)
