"""A region on real pods, installed and operated with the commands of the Kubernetes page."""

import json
import shutil
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import yaml

from tests.integration.kubernetes.cluster import wait_for
from tests.integration.kubernetes.manual import blocks, values_of

GAME, BOARD = Path(__file__).with_name("game.py"), "xp"
BRIEF_GAME_S = 8
UPGRADE = "helm upgrade tallyring deploy/helm -f size.yaml -f values.yaml"
CREDENTIALS = ("ring.secret", "tokens.toml", "operator.token", "redis.password")
SMALL = {"requests": {"cpu": "50m", "memory": "128Mi"}}
SMALL_REQUESTS = {
    "agents": {"milliCpuPerShard": 50, "memoryMiBPerShard": 512},
    "readers": {"resources": SMALL},
    "redis": {"resources": SMALL},
}
"""The only change to the page's values that every test makes, so that two cores hold all pods."""


def merged(base, changes):
    if not (isinstance(base, dict) and isinstance(changes, dict)):
        return changes
    return base | {name: merged(base.get(name), value) for name, value in changes.items()}


def is_ready(pod):
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Region:
    """A release named `tallyring`, in a namespace that has the region's name."""

    def __init__(self, cluster, name="eu", *, like=None):
        self.shell = cluster.namespace(name)
        self.name, self.folder, self.run = name, self.shell.folder, self.shell.run
        self.values, self.has_tls = {}, True
        for file in CREDENTIALS if like else ():
            shutil.copy(like.folder / file, self.folder / file)
        if like:
            shutil.copytree(like.folder / "tls", self.folder / "tls")

    def set_values(self, *headings, **values):
        """Add the values of these sections of the page to values.yaml, and `values` on top."""
        for changes in (*map(values_of, headings), values):
            self.values = merged(self.values, changes)
        (self.folder / "values.yaml").write_text(yaml.safe_dump(self.values))

    def install(self, *headings, **values):
        self.set_values("Install", **SMALL_REQUESTS, region=self.name)
        self.set_values(*headings, **values)
        credentials, _, installation = blocks("Install")
        self.run(credentials)
        self.create_certificate()
        self.run(installation)

    def create_certificate(self):
        self.follow("Install", 1, eu=self.name, default=self.name)

    def follow(self, heading, *numbers, **replacements):
        """Type a section's commands: all blocks, or those with these numbers."""
        commands = blocks(heading)
        script = "".join(commands[number] for number in numbers or range(len(commands)))
        for placeholder, value in replacements.items():
            script = script.replace(placeholder, value)
        return self.run(self.connected(script) if "tallyring ring " in script else script)

    @property
    def variables(self):
        """Those of "Run commands", as shell commands."""
        token, tls, _ = blocks("Run commands")[1].splitlines(keepends=True)
        return token + (tls if self.has_tls else "")

    def connected(self, script, forward=None):
        """The script, while the page's `kubectl port-forward` runs as if in another terminal."""
        forward = (forward or blocks("Run commands")[0]).strip()
        return (
            f": > forward.log; {forward} > forward.log 2>&1 &\n"
            "forward=$!; trap 'kill $forward 2>/dev/null || true' EXIT\n"
            "until grep -q Forwarding forward.log; do kill -0 $forward; sleep 0.2; done\n"
            f"{self.variables}{script}"
        )

    def tallyring(self, arguments):
        return self.run(self.connected(f"tallyring {arguments}"))

    def status(self):
        """The output of `tallyring status`, unless the ring is healthy."""
        result = self.shell.attempt(self.connected("tallyring status"))
        return "healthy" if result.returncode == 0 else result.stdout + result.stderr

    def pods(self, app=None):
        objects = self.shell.get(f"pods -l app={app}" if app else "pods -l app")
        return {name: pod for (_, name), pod in objects.items()}

    def identities(self, kinds="pods -l app"):
        return {name: each["metadata"]["uid"] for (_, name), each in self.shell.get(kinds).items()}

    def restarts(self):
        return {
            name: status["restartCount"]
            for name, pod in self.pods().items()
            for status in pod["status"].get("containerStatuses", ())
        }

    def ready_agents(self):
        return sorted(name for name, pod in self.pods("tallyring").items() if is_ready(pod))

    def _unfinished(self):
        """The pods that are not ready, and the workloads that have not replaced all of theirs."""
        names = [name for name, pod in self.pods().items() if not is_ready(pod)]
        objects = self.shell.get("statefulsets,deployments,hpa")
        for (kind, name), each in objects.items():
            if kind == "HorizontalPodAutoscaler":
                continue
            autoscaler = objects.get(("HorizontalPodAutoscaler", name), {"spec": {}})
            count = max(each["spec"]["replicas"], autoscaler["spec"].get("minReplicas", 0))
            status = each["status"]
            counts = {status.get(key) for key in ("replicas", "readyReplicas", "updatedReplicas")}
            if counts != {count} or status["observedGeneration"] != each["metadata"]["generation"]:
                names.append(name)
        return names

    def wait_for_pods(self):
        wait_for(self._unfinished, equals=[])

    def wait_until_healthy(self):
        self.wait_for_pods()
        wait_for(self.status, equals="healthy")

    def open(self):
        """Wait for a new ring, and define the game's board."""
        self.wait_until_healthy()
        self.tallyring(f"board create {BOARD} --rule sum")
        (self.folder / "totals.json").write_text("{}")

    def signal_container(self, pod, signal):
        """Signal a container's processes from outside, so that its PID 1 cannot ignore it."""
        container = self.pods()[pod]["status"]["containerStatuses"][0]["containerID"]
        cgroup = f"$(find /sys/fs/cgroup/pids -name {container.removeprefix('containerd://')})"
        self.run(f"kill -{signal} $(cat {cgroup}/cgroup.procs)")

    def play_briefly(self):
        """Add some scores, and wait until both replicas have them."""
        with self.playing():
            time.sleep(BRIEF_GAME_S)
        self.wait_until_healthy()

    def url(self, service):
        return f"{'https' if self.has_tls else 'http'}://{service}.{self.name}.svc:7401"

    def route(self, writes="tallyring-readers", reads="tallyring-readers"):
        return f"{self.url(writes)}={self.url(reads)}"

    @contextmanager
    def playing(self, *routes, may_fail=()):
        """Play during the block, and then require exact totals and no wrong page.

        Yields the game's report, which is filled at the end.

        Args:
            may_fail: `writes`, `reads` or both, for a step that the page describes as an outage.
        """
        script = (
            f"{self.variables}exec python {GAME} totals.json {' '.join(routes or [self.route()])}"
        )
        report = {}
        with self.shell.start(script, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as game:
            assert game.stdout.readline() == "playing\n"
            yield report
            report |= json.loads(game.communicate()[0])
        with (self.folder / "reports.jsonl").open("a") as reports:
            reports.write(json.dumps(report) + "\n")
        totals = json.loads((self.folder / "totals.json").read_text())
        assert report["writes"] > 0
        assert report["scores"] == dict.fromkeys(report["scores"], totals), report["scores"]
        assert report["wrong_pages"] == [], report["wrong_pages"]
        for kind in {"writes", "reads"} - set(may_fail):
            assert report[f"failed_{kind}"] == [], report[f"failed_{kind}"]
