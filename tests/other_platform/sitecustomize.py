"""Hide Linux's own interfaces from every Python process that has this folder on PYTHONPATH.

This exercises the code paths that macOS takes. It does not reproduce that system's kernel.
"""

import os
import resource
import socket
import sys
import sysconfig
from importlib import import_module

LINUX_ONLY = {
    os: ("sched_", "SCHED_", "fdatasync", "posix_fa", "pidfd_", "eventfd", "memfd_", "O_TMPFILE"),
    resource: ("prlimit", "RUSAGE_THREAD", "RLIMIT_NICE"),
    socket: ("TCP_CORK", "TCP_KEEPIDLE", "TCP_QUICKACK", "TCP_USER_TIMEOUT"),
}


def _hide(event, arguments):
    if event in ("open", "os.scandir", "os.listdir") and str(arguments[0]).startswith("/proc"):
        raise FileNotFoundError(arguments[0])
    if event == "ctypes.dlsym" and arguments[1] in ("prctl", "sync_file_range"):
        raise AttributeError(arguments[1])


# These would look for files that only a macOS build of Python has.
sysconfig.get_config_vars()
import_module("urllib.request")

sys.platform = "darwin"
sys.addaudithook(_hide)
socket.TCP_NOTSENT_LOWAT = 0x201  # macOS's number, which Linux rejects
for module, prefixes in LINUX_ONLY.items():
    for name in [name for name in vars(module) if name.startswith(prefixes)]:
        delattr(module, name)
