"""Runs a namespace's pods as local processes, in place of the kubelet and cluster DNS.

Each pod gets a loopback address, which replaces its host names and 0.0.0.0, and a folder, which
replaces its mount paths. Everything else comes from the API server and deploy/Dockerfile.
"""

import json
import os
import re
import signal
import subprocess
import sys
from base64 import b64decode
from itertools import count
from pathlib import Path
from random import SystemRandom

from agent.ranks.embedded import server_binary
from tests.unit.documents import page
from tests.waiting import eventually

IMAGE_ARGUMENTS = json.loads(re.findall(r"^CMD (.*)$", page("deploy/Dockerfile"), re.MULTILINE)[-1])
IMAGE_CONFIG = "/etc/tallyring/agent.toml"


class Network:
    """Loopback addresses, and the pods' names. A name that no pod has is an error."""

    def __init__(self):
        prefix = f"127.{SystemRandom().randint(1, 254)}.{SystemRandom().randint(1, 254)}"
        self.addresses = [f"{prefix}.{number}" for number in range(1, 17)]
        self.hosts, self._numbers, self._assigned = {}, count(), {}

    def address_of(self, namespace, pod):
        if (namespace, pod) not in self._assigned:
            self._assigned[namespace, pod] = self.addresses[next(self._numbers)]
        return self._assigned[namespace, pod]

    def resolve(self, text, namespace):
        def address(match):
            return self.hosts.get(f"{match[0]}.{namespace}.svc") or self.hosts[match[0]]

        return re.sub(r"(?:(?<=//)|(?<=@))[a-z][\w.-]*", address, text)


def selects(selector, pod):
    return selector.items() <= pod["metadata"]["labels"].items()


async def pods_of(namespace, network, expected, domain=None):
    """Wait for this many pods, and register their names. `domain` is their region's peer domain."""
    await eventually(lambda: len(namespace.get("pods")), equals=expected, poll_s=0.2)
    objects = namespace.get("pods,services,configmaps,secrets")
    services = {name: each["spec"] for (kind, name), each in objects.items() if kind == "Service"}
    pods = {}
    for (kind, name), document in objects.items():
        if kind != "Pod":
            continue
        pod = pods[name] = Pod(document, objects, namespace, network)
        pod.services = [s for s, spec in services.items() if selects(spec["selector"], document)]
        for service in pod.services:
            host = f"{service}.{namespace.name}.svc"
            if services[service]["clusterIP"] != "None":
                network.hosts[host] = pod.address
            elif document["spec"]["subdomain"] == service:
                pod.names = [f"{name}.{each}" for each in (host, domain) if each]
                network.hosts |= dict.fromkeys(pod.names, pod.address)
    return pods


class Pod:
    def __init__(self, document, objects, namespace, network):
        self.name, self.spec = document["metadata"]["name"], document["spec"]
        self.address = network.address_of(namespace.name, self.name)
        self.services, self.names, self.process = [], [], None
        self._objects, self._namespace, self._network = objects, namespace, network
        self._root = namespace.folder / "pods" / self.name
        (self.container,) = self.spec["containers"]

    def start(self):
        """Run the init containers, then start the main one. Returns the former's output."""
        output = ""
        for container in self.spec.get("initContainers", ()):
            line, environment = self._prepare(container)
            output += subprocess.check_output(line, env=environment, text=True)
        line, environment = self._prepare(self.container)
        with (self._root / "log").open("ab") as log:
            self.process = subprocess.Popen(
                line, env=environment, stdout=log, stderr=log, start_new_session=True
            )
        return output

    def stop(self, how=signal.SIGKILL):
        if self.process and self.process.poll() is None:
            (os.killpg if how == signal.SIGKILL else os.kill)(self.process.pid, how)
            self.process.wait()

    async def is_ready(self, session):
        """Whether both probes succeed. Raises ClientError until the port is open."""
        assert self.process.poll() is None, (self._root / "log").read_text()[-2_000:]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        for probe in ("livenessProbe", "readinessProbe"):
            get = self.container[probe]["httpGet"]
            url = f"{get['scheme'].lower()}://{self.address}:{ports[get['port']]}{get['path']}"
            async with session.get(url) as response:
                if response.status != 200:
                    return False
        return True

    def environment(self, container):
        """A container's variables, as the kubelet computes them."""
        variables = {}
        for source in container.get("envFrom", ()):
            if "secretRef" in source:
                variables |= self._secret(source["secretRef"]["name"])
            else:
                variables |= self._objects["ConfigMap", source["configMapRef"]["name"]]["data"]
        for entry in container.get("env", ()):
            source = entry.get("valueFrom", {})
            if key := source.get("secretKeyRef"):
                value = self._secret(key["name"])[key["key"]]
            elif source:
                value = {"metadata.name": self.name}[source["fieldRef"]["fieldPath"]]
            else:
                value = _expand(entry["value"], variables)
            variables[entry["name"]] = value
        return variables

    def _secret(self, name):
        data = self._objects["Secret", name]["data"]
        return {key: b64decode(value).decode() for key, value in data.items()}

    def _prepare(self, container):
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        paths = {IMAGE_CONFIG: self._root / "agent.toml"}
        for mount in container["volumeMounts"]:
            volume = volumes[mount["name"]]
            name = volume.get("persistentVolumeClaim", {}).get("claimName", mount["name"])
            folder = paths[mount["mountPath"]] = self._root / name
            folder.mkdir(parents=True, exist_ok=True)
            if secret := volume.get("secret"):
                for key, content in self._secret(secret["secretName"]).items():
                    (folder / key).unlink(missing_ok=True)
                    (folder / key).write_text(content)
                    (folder / key).chmod(secret["defaultMode"])
        mounted = re.compile(f"({'|'.join(paths)})(?![\\w-])")

        def localize(text):
            text = self._network.resolve(text, self._namespace.name)
            text = text.replace("0.0.0.0", self.address)  # noqa: S104 -- replaced, never bound
            return mounted.sub(lambda match: str(paths[match[0]]), text)

        paths[IMAGE_CONFIG].write_text(localize(page("deploy/agent.toml")))
        variables = self.environment(container)
        line = container.get("command") or ["tallyring", *container.get("args", IMAGE_ARGUMENTS)]
        program, *arguments = (localize(_expand(each, variables)) for each in line)
        if program == "valkey-server":
            line = [server_binary(), *arguments, "--bind", self.address, "--dir", self._root]
        else:
            line = [Path(sys.executable).with_name(program), *arguments]
        return line, {**os.environ, **{name: localize(text) for name, text in variables.items()}}


def _expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)
