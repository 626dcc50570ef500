"""A Kubernetes control plane on loopback. It creates pods and volume claims, but runs nothing."""

import json
import os
import secrets
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster.local_ring.agent import free_port
from tests.unit.documents import ROOT

PROGRAMS = ("helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager")
CONTROLLERS = "statefulset,deployment,replicaset,serviceaccount,garbagecollector"
START_S = 120


class Namespace:
    """An operator's shell, in a folder that has `deploy/`, whose commands use one namespace."""

    def __init__(self, folder, name, server, token, ca_file):
        self.folder, self.name = folder, name
        folder.mkdir(exist_ok=True)
        (folder / "deploy").symlink_to(ROOT / "deploy")
        cluster = {"server": server, "certificate-authority": str(ca_file)}
        context = {"cluster": "test", "user": "test", "namespace": name}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": context}],
            "current-context": "test",
        }
        self.kubeconfig = folder / "kubeconfig"
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))
        self._environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(ca_file.parent),  # shares kubectl's discovery cache
            "KUBECONFIG": str(self.kubeconfig),
        }

    def attempt(self, script):
        line = ["sh", "-ec", script]
        return subprocess.run(
            line,
            cwd=self.folder,
            env=self._environment,
            text=True,
            capture_output=True,
            check=False,
        )

    def run(self, script):
        """Run commands that must succeed without warnings, such as those of Pod Security."""
        result = self.attempt(script)
        assert result.returncode == 0, result.stdout + result.stderr
        assert "warning" not in result.stderr.lower(), result.stderr
        return result.stdout

    def get(self, kinds):
        """The objects of these comma-separated kinds, by kind and name."""
        items = json.loads(self.run(f"kubectl get {kinds} -o json"))["items"]
        return {(item["kind"], item["metadata"]["name"]): item for item in items}


@contextmanager
def background(line, log):
    with log.open("ab") as output:
        process = subprocess.Popen(line, stdout=output, stderr=output)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextmanager
def control_plane(folder):
    """Yield a function that creates a namespace under the `restricted` Pod Security Standard."""
    port, token = free_port(count=3), secrets.token_hex(16)
    server, etcd, peer = (
        f"{scheme}://127.0.0.1:{port + offset}"
        for offset, scheme in enumerate(("https", "http", "http"))
    )
    tls = folder / "tls"
    admin = Namespace(folder, "default", server, token, tls / "ca.pem")
    admin.run(f"tallyring tls init api; echo {token},admin,1,system:masters > tokens.csv")
    etcd_line = f"""etcd --data-dir={folder}/etcd --unsafe-no-fsync
        --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peer}
        --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"""
    api_line = f"""kube-apiserver --etcd-servers={etcd} --secure-port={port}
        --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
        --tls-cert-file={tls}/api.pem --tls-private-key-file={tls}/api.key
        --token-auth-file={folder}/tokens.csv --authorization-mode=RBAC
        --service-account-issuer={server} --service-account-key-file={tls}/api.pem
        --service-account-signing-key-file={tls}/api.key --service-cluster-ip-range=10.0.0.0/24"""
    controllers_line = f"""kube-controller-manager --kubeconfig={admin.kubeconfig} --secure-port=0
        --leader-elect=false --controllers={CONTROLLERS}"""

    def namespace(name):
        admin.run(
            f"kubectl create namespace {name}; kubectl label namespace {name}"
            " pod-security.kubernetes.io/enforce=restricted"
            " pod-security.kubernetes.io/warn=restricted"
        )
        return Namespace(folder / name, name, server, token, tls / "ca.pem")

    with ExitStack() as stack:
        stack.enter_context(background(etcd_line.split(), folder / "etcd.log"))
        api = stack.enter_context(background(api_line.split(), folder / "api.log"))
        deadline_s = time.monotonic() + START_S
        while admin.attempt("kubectl get --raw /readyz").returncode:
            is_starting = api.poll() is None and time.monotonic() < deadline_s
            assert is_starting, (folder / "api.log").read_text()[-2_000:]
            time.sleep(0.5)
        stack.enter_context(background(controllers_line.split(), folder / "controllers.log"))
        yield namespace
