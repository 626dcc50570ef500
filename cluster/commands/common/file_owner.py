"""Lets a command that root runs work as the owner of the files, so that the agent can read them.

On Linux only the thread's file system user changes, and root's capabilities stay. The command can
therefore still use a backup file, a working directory or a Python installation that the owner
cannot. New threads inherit that user, but a child process must call `become` itself.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from agent.config import Config
from agent.shards import config_of
from agent.store.lock import DATABASE
from cluster.commands.common.terminal import CommandError

CAPABILITY_VERSION = 0x20080522  # of capget(2), with two sets of three masks


class Owner(NamedTuple):
    """A user and a group."""

    uid: int
    gid: int


def owner_of(*paths: Path) -> Owner | None:
    """The first owner other than root. A missing path belongs to its nearest existing parent."""
    for path in paths:
        if existing := next(filter(os.path.exists, (path, *path.parents)), None):
            status = existing.stat()
            if status.st_uid != 0:
                return Owner(status.st_uid, status.st_gid)
    return None


def data_owner(machine: Config) -> Owner | None:
    """The user that an agent runs as, to judge by its files; None for root."""
    database = config_of(machine, machine.served[0]).agent.data_dir / DATABASE
    return owner_of(database, machine.agent.data_dir)


@contextmanager
def acting_as(owner: Owner | None) -> Iterator[None]:
    """`become` an owner temporarily."""
    previous = become(owner)
    try:
        yield
    finally:
        if previous is not None:
            _switch(previous)


def become(owner: Owner | None) -> Owner | None:
    """If root runs this process, create files as `owner`. Returns the previous one in that case."""
    if owner is None or os.geteuid() != 0:
        return None
    try:
        return _switch(owner)
    except OSError as error:
        raise CommandError(
            f"cannot act as user {owner.uid}, who owns the files: {error.strerror}",
            "run this command as that user",
        ) from None


def _switch(owner: Owner) -> Owner:
    if sys.platform == "linux":
        try:
            return _switch_file_system_user(owner)
        except ImportError:  # some Python builds lack ctypes
            pass
    previous = Owner(os.geteuid(), os.getegid())
    os.seteuid(0)
    os.setegid(owner.gid)
    os.seteuid(owner.uid)
    return previous


def _switch_file_system_user(owner: Owner) -> Owner:
    from ctypes import CDLL, c_uint32

    libc, header, capabilities = CDLL(None), (c_uint32 * 2)(CAPABILITY_VERSION), (c_uint32 * 6)()
    has_capabilities = libc.capget(header, capabilities) == 0
    previous = Owner(libc.setfsuid(owner.uid), libc.setfsgid(owner.gid))
    # These calls report no errors. Each returns the value before it, and -1 changes nothing.
    is_switched = c_uint32(libc.setfsuid(-1)).value == owner.uid
    # Leaving root has suspended the capabilities that override file permissions.
    if not (is_switched and has_capabilities and libc.capset(header, capabilities) == 0):
        raise PermissionError(0, "root lacks the capability to change its user")
    return previous
