"""Private namespaces and cgroups, which keep the tests' machines apart from the host."""

import asyncio
import ctypes
import os
import secrets
import subprocess
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

import psutil

from tests.waiting import eventually

CLONE_NEWNET = 0x4000_0000
_libc = ctypes.CDLL(None, use_errno=True)


def _checked(result):
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def private_network():
    """Move this thread, and the threads and processes that it starts, to an empty network."""
    with Path("/proc/thread-self/ns/net").open() as original:
        _checked(_libc.unshare(CLONE_NEWNET))
        try:
            subprocess.run(["/bin/sh", "-c", "ip link set lo up"], check=True)
            yield
        finally:
            _checked(_libc.setns(original.fileno(), CLONE_NEWNET))


def _own_cgroup():
    mounts = psutil.disk_partitions(all=True)
    root = next(mount.mountpoint for mount in mounts if mount.fstype == "cgroup2")
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    (path,) = (line.removeprefix("0::/") for line in lines if line.startswith("0::"))
    return Path(root, path)


def _remove_cgroup(cgroup):
    for folder, _, _ in os.walk(cgroup, topdown=False):
        Path(folder).rmdir()


@asynccontextmanager
async def isolated(script, **options):
    """Run a shell script with its own processes, mounts, cgroup and /run. All end on exit."""
    cgroup = _own_cgroup() / f"tallyring-test-{secrets.token_hex(4)}"
    cgroup.mkdir()
    enter = f"""echo $$ > {cgroup}/cgroup.procs
        exec setpriv --pdeathsig KILL \\
          unshare --pid --fork --kill-child --mount-proc --mount --cgroup sh -euc "$0" """
    prepare = "mount -t tmpfs tmpfs /run; mount -t cgroup2 cgroup2 /sys/fs/cgroup"
    process = await asyncio.create_subprocess_exec(
        "sh", "-euc", enter, f"{prepare}\n{script}", **options
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        await eventually(lambda: "populated 0" in (cgroup / "cgroup.events").read_text())
        _remove_cgroup(cgroup)
