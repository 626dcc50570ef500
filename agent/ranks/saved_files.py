"""The files of the saved copy (saved_copy.py). Commands use this, so it imports nothing slow."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

FOLDER = "valkey"
SAVED = "ranks.rdb"
# The server's own name for it. What a client's SAVE writes there is never loaded.
WORKING = "temp-ranks.rdb"


def delete_files(folder: Path, *, keep_copy: bool = False) -> None:
    """Delete the copy and the temporary files in a server's folder."""
    for path in [*folder.glob("temp-*.rdb"), *(() if keep_copy else folder.glob(SAVED))]:
        try:
            path.unlink(missing_ok=True)
        except OSError as error:
            import structlog  # noqa: PLC0415 -- slow to import

            structlog.get_logger().warning(
                "saved_ranks_not_deleted", path=str(path), error=error.strerror
            )


def delete_copies(data_dir: Path, *, except_in: Path | None = None) -> None:
    """Delete a machine's copies. If it runs a single shard, the copy is in that shard's folder."""
    with suppress(OSError):  # the caller reports an unusable data directory
        for folder in {data_dir, *data_dir.glob("shard-*-of-*")} - {except_in}:
            delete_files(folder / FOLDER)


def stage(folder: Path) -> bool:
    """Move the copy to where the next server loads it; returns whether there is one."""
    with suppress(OSError):
        (folder / SAVED).replace(folder / WORKING)
        return True
    delete_files(folder)
    return False
