"""A Debian system and the wheels for it, from which the tests boot machines and build images."""

import fcntl
import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.integration.machines.fleet import fleet, systems
from tests.unit.documents import ROOT, page

__all__ = ["fleet", "systems"]

PACKAGES = (
    "systemd,systemd-sysv,systemd-container,dbus,python3-venv,openssh-server,openssh-client,sudo,"
    "git,curl,procps,iproute2,bindfs"
)
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "tallyring-tests"


def cached(name, inputs, build):
    """A folder that `build` fills once for these inputs, also if several workers need it."""
    folder = CACHE / f"{name}-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            unfinished = folder.with_suffix(".part")
            shutil.rmtree(unfinished, ignore_errors=True)
            build(unfinished)
            unfinished.rename(folder)
    return folder


@pytest.fixture(scope="session")
def debian_base():
    """The root file system of a minimal Debian 12 with systemd. Tests must not change it."""
    if sys.platform != "linux" or os.geteuid() != 0 or not shutil.which("debootstrap"):
        pytest.skip("needs Linux, root and debootstrap")

    def build(folder):
        # Its mounts end with the namespace, even if it is interrupted.
        command = ["unshare", "--mount", "debootstrap", "--variant=minbase"]
        command += [f"--include={PACKAGES}", "bookworm", folder]
        subprocess.run(command, check=True, umask=0o022)
        (folder / "etc/machine-id").write_text("")

    return cached("debian", PACKAGES, build)


@pytest.fixture(scope="session")
def wheels():
    """Wheels for Debian's Python: the pinned dependencies, the extras and the build back end."""
    settings = tomllib.loads(page("pyproject.toml"))
    extras = settings["project"]["optional-dependencies"]
    requirements = [
        *settings["build-system"]["requires"],
        *settings["project"]["dependencies"],
        *extras["backup"],
        *extras["otel"],
        "async-timeout",  # redis-py needs it before Python 3.11.3
    ]

    def build(folder):
        platforms = [f"manylinux_2_{minor}_{platform.machine()}" for minor in range(17, 37)]
        platforms.append(f"manylinux2014_{platform.machine()}")
        command = [sys.executable, "-m", "pip", "download", "--quiet", "--dest", folder]
        command += ["--only-binary=:all:", "--python-version=3.11", "-c", ROOT / "constraints.txt"]
        command += [f"--platform={name}" for name in platforms]
        subprocess.run([*command, *requirements], check=True, umask=0o022)

    return cached("wheels", repr(requirements) + page("constraints.txt"), build)
