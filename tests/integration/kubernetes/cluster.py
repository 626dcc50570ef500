"""Runs cluster.sh, and types an operator's commands in its namespaces."""

import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import mkdtemp

import pytest
import yaml

from tests.unit.documents import ROOT

CLUSTER_SH = Path(__file__).with_name("cluster.sh")
PROGRAMS = (
    *("helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"),
    *("kubelet", "kube-proxy", "coredns", "minio", "containerd", "runc", "iptables", "conntrack"),
    *("buildah", "micromamba", "openssl"),
)
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
WAIT_S, POLL_S = 300, 1


def skip_unless_supported():
    if missing := [program for program in PROGRAMS if not shutil.which(program)]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    if os.geteuid() != 0 or not Path("/sys/fs/cgroup/memory/cgroup.procs").exists():
        pytest.skip("a cluster needs root and cgroup v1")


def wait_for(read, equals=True):
    """Call `read` until it returns this value. Each call may start a process, so they are rare."""
    deadline_s = time.monotonic() + WAIT_S
    while (value := read()) != equals:
        assert time.monotonic() < deadline_s, f"expected {equals!r}, got {value!r}"
        time.sleep(POLL_S)


class Shell:
    """An operator's shell, in a folder that has `deploy/`, whose commands use one namespace."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.folder = Path(mkdtemp(prefix=f"{name}-", dir=cluster.state.parent))
        (self.folder / "deploy").symlink_to(ROOT / "deploy")
        config = yaml.safe_load((cluster.state / "kubeconfig").read_text())
        config["contexts"][0]["context"]["namespace"] = name
        kubeconfig = self.folder / "kubeconfig"
        kubeconfig.touch(0o600)
        kubeconfig.write_text(json.dumps(config))
        self._environment = {
            "PATH": PATH,
            "PYTHONPATH": str(ROOT),
            "HOME": str(cluster.state),  # shares kubectl's discovery cache
            "KUBECONFIG": str(kubeconfig),
        }

    def start(self, script, **options):
        line = [CLUSTER_SH, "enter", self.cluster.state, "sh", "-ec", script]
        return subprocess.Popen(line, cwd=self.folder, env=self._environment, text=True, **options)

    def attempt(self, script):
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = self.start(script, **pipes)
        output = process.communicate()
        return subprocess.CompletedProcess(script, process.returncode, *output)

    def run(self, script):
        """Run commands that must succeed, and must not violate the Pod Security Standard."""
        result = self.attempt(script)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        assert "violate PodSecurity" not in result.stderr, result.stderr
        return result.stdout

    def succeeds(self, script):
        return self.attempt(script).returncode == 0

    def get(self, kinds):
        """The objects of these comma-separated kinds, by kind and name."""
        items = json.loads(self.run(f"kubectl get {kinds} -o json"))["items"]
        return {(item["kind"], item["metadata"]["name"]): item for item in items}


class Cluster:
    """A control plane, to which nodes can be added."""

    def __init__(self, state, images, stack):
        self.state, self._images, self._stack = state, images, stack
        self.admin = Shell(self, "default")
        self._node_count = 0

    def namespace(self, name):
        """Create a namespace under the `restricted` Pod Security Standard."""
        self.admin.run(
            f"kubectl create namespace {name}; kubectl label namespace {name}"
            " pod-security.kubernetes.io/enforce=restricted"
            " pod-security.kubernetes.io/warn=restricted"
        )
        return Shell(self, name)

    def add_nodes(self, **zones):
        """Start nodes, given by their names, and wait until they can run pods."""
        processes, images = {}, " ".join(map(str, self._images))
        for name, zone in zones.items():
            self._node_count += 1
            script = f"exec {CLUSTER_SH} add_node {self.state} {name} {self._node_count} {zone}"
            with (self.state / f"{name}.log").open("w") as log:
                processes[name] = self.admin.start(f"{script} {images}", stdout=log, stderr=log)
            self._stack.callback(processes[name].wait)
        for name, process in processes.items():
            _wait_until_started(process, self.state / name, self.state / f"{name}.log")

    def lose_node(self, name):
        """End a node and its pods without telling the control plane."""
        self.admin.run(f"kill -KILL $(cat {self.state}/{name}/pid)")

    def save_diagnosis(self, folder):
        """Keep the state and the logs of all pods, which are deleted with them."""
        self.admin.attempt(
            f"kubectl get pods,pvc,events -A -o wide > {folder}/objects.txt\n"
            f"cp -r {self.state}/*/log/pods {folder}"
        )

    def delete_namespaces(self):
        self.admin.run(
            "kubectl delete statefulset,deployment,job --all --all-namespaces\n"
            "kubectl delete pod --all --all-namespaces --grace-period 1\n"
            "kubectl delete namespace -l pod-security.kubernetes.io/enforce"
        )


def _wait_until_started(process, folder, log):
    wait_for(lambda: (folder / "ready").exists() or process.poll() is not None)
    assert process.poll() is None, log.read_text()


@contextmanager
def running_cluster(state, images=()):
    """Yield a cluster without nodes. It also ends if this process is killed."""
    skip_unless_supported()
    state.mkdir()
    with ExitStack() as stack, (state / "cluster.log").open("w") as log:
        line = [CLUSTER_SH, "up", state]
        options = {"env": {"PATH": PATH}, "start_new_session": True}
        with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=log, stderr=log, **options) as up:
            _wait_until_started(up, state, state / "cluster.log")
            yield Cluster(state, images, stack)
