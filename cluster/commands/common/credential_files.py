"""Replaces the files of keys, tokens and secrets that an agent reads."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from cluster.commands.common.terminal import CommandError


def replace_file(path: Path, content: bytes, mode: int) -> None:
    """Replace a file atomically and durably, because a running agent may be reading it.

    If root does so, the file keeps its owner, and a new one gets that of its folder.
    """
    from agent.store.lock import sync_file, sync_folder

    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        handle, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
        try:
            with os.fdopen(handle, "wb") as file:
                if os.geteuid() == 0:
                    status = (path if path.exists() else path.parent).stat()
                    os.fchown(handle, status.st_uid, status.st_gid)
                os.fchmod(handle, mode)
                file.write(content)
                file.flush()
                sync_file(handle)
            Path(name).replace(path)
        finally:
            Path(name).unlink(missing_ok=True)
        sync_folder(path.parent)
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}") from None
