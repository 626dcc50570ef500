"""A Debian machine that boots real systemd in a container, on the test's private network."""

import asyncio
import os
import re
import shlex
import subprocess
from asyncio.subprocess import DEVNULL, PIPE, STDOUT
from contextlib import AsyncExitStack, suppress

import psutil

from tests.integration.machines.namespaces import isolated
from tests.waiting import eventually

BRIDGE, GATEWAY = "machines", "10.77.0.1"
ADDRESSES = {
    name: f"10.77.0.{number}" for number, name in enumerate(("workstation", "eu", "us", "ap"), 2)
}
USER = "admin"
COMMAND_S = 300


def create_bridge():
    """Call it in a private network."""
    script = f"""ip link add {BRIDGE} type bridge
        ip address add {GATEWAY}/24 dev {BRIDGE}
        ip link set {BRIDGE} up"""
    subprocess.run(["/bin/sh", "-euc", script], check=True)


class Machine:
    """Its disk is the folder `disk`, over read-only `layers` that end with the Debian base.

    `replacements` are the real values of the manual's placeholders.
    """

    def __init__(self, name, folder, layers):
        self.name, self.address, self.disk = name, ADDRESSES[name], folder / "disk"
        self._folder, self._layers = folder, layers
        self._power, self._container, self._init = AsyncExitStack(), None, None
        self._boots, self.replacements = 0, {}
        for part in ("disk/etc", "work", "root"):
            (folder / part).mkdir(parents=True)
        (self.disk / "etc/hostname").write_text(name)

    async def boot(self):
        self._boots += 1
        base, link = self._layers[-1], f"{self.name}{self._boots}"
        (libraries,) = base.glob("usr/lib/*-linux-gnu")
        layers = ":".join(map(str, self._layers))
        script = f"""
            mount -t overlay -o lowerdir={layers},upperdir=disk,workdir=work overlay root
            ip netns add machine
            ip link add {link} master {BRIDGE} up type veth peer eth0 netns machine \\
              address 02:00:00:00:00:{self.address.rpartition(".")[2]}
            ip -netns machine address add {self.address}/24 dev eth0
            ip -netns machine link set eth0 up
            ip -netns machine link set lo up
            export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
            exec {libraries}/ld-linux*.so.? --library-path {libraries}:{libraries}/systemd \\
              {base}/usr/bin/systemd-nspawn --boot -D root -M {self.name} --register=no \\
              --keep-unit --console=read-only --link-journal=no --resolv-conf=off --timezone=off \\
              --bind=/dev/fuse --network-namespace-path=/run/netns/machine"""
        console = self._folder / "console.log"
        with console.open("ab") as log:
            self._container = await self._power.enter_async_context(
                isolated(script, cwd=self._folder, stdin=DEVNULL, stdout=log, stderr=log)
            )

        async def has_booted():
            assert self._container.returncode is None, console.read_text()
            self._init = self._find_init()
            return self._init and await self.succeeds("systemctl is-active -q ssh", "root")

        await eventually(has_booted, poll_s=0.3)

    def _find_init(self):
        with suppress(psutil.Error):
            for process in psutil.Process(self._container.pid).children(recursive=True):
                if process.name() == "systemd":
                    return process
        return None

    def processes(self):
        """Those of the agent's service, beginning with the main one."""
        for child in self._init.children():
            with suppress(psutil.Error):
                if child.cmdline()[1:3] == ["/opt/tallyring/bin/tallyring", "agent"]:
                    return [child, *child.children(recursive=True)]
        return []

    async def shut_down(self):
        await self.attempt("sudo systemctl poweroff")
        await self._container.wait()
        await self.power_off()

    async def power_off(self):
        """Kill every process at once."""
        await self._power.aclose()
        self._init = None

    async def attempt(self, script, user=USER):
        """The exit code and output of commands that a user types in a login shell."""
        for shown, real in self.replacements.items():
            script = script.replace(shown, real)
        shell = f"exec bash -lec {shlex.quote(script)}"
        process = await asyncio.create_subprocess_exec(
            *("nsenter", "--all", "--target", str(self._init.pid)),
            *("runuser", user, "--shell=/bin/sh", "-c", f"cd; {shell}"),
            env={"PATH": f"{os.defpath}:/sbin", "LANG": "C.UTF-8", "COLUMNS": "200"},
            stdin=DEVNULL,
            stdout=PIPE,
            stderr=STDOUT,
        )
        try:
            output, _ = await asyncio.wait_for(process.communicate(), COMMAND_S)
        finally:
            with suppress(ProcessLookupError):
                process.kill()
        return process.returncode, output.decode()

    async def succeeds(self, script, user=USER):
        return (await self.attempt(script, user))[0] == 0

    async def run(self, script, user=USER):
        code, output = await self.attempt(script, user)
        assert code == 0, f"{self.name}: {script}\n{output}"
        return output

    async def fail(self, script):
        """The output of commands that must fail."""
        code, output = await self.attempt(script)
        assert code != 0, f"{self.name}: {script}\n{output}"
        return output

    async def until_succeeds(self, script, *parts):
        """Repeat commands until they succeed with all these parts in their output."""

        async def outcome():
            code, output = await self.attempt(script)
            return (code == 0 and all(part in output for part in parts)) or output

        await eventually(outcome, equals=True, poll_s=1)

    async def service(self):
        """The properties of the agent's unit."""
        return dict(re.findall(r"(?m)^(\w+)=(.*)", await self.run("systemctl show tallyring")))

    async def journal(self, options=""):
        return await self.run(f"sudo journalctl -q -u tallyring -o cat {options}")
