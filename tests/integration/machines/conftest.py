"""A Debian system and the wheels for it, from which the tests boot machines and build images."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.integration.fixtures.downloads import cached, wheels
from tests.integration.machines.fleet import fleet, systems

__all__ = ["fleet", "systems", "wheels"]

PACKAGES = (
    "systemd,systemd-sysv,systemd-container,dbus,python3-venv,openssh-server,openssh-client,sudo,"
    "git,curl,procps,iproute2,bindfs"
)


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
