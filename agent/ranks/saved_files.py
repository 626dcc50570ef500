"""The files of the saved copy (saved_copy.py). Commands use this, so it imports nothing slow."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

FOLDER = "valkey"
SAVED = "ranks.rdb"
# The server's own name for it. What a client's SAVE writes there is never loaded.
WORKING = "temp-ranks.rdb"
# An RDB file begins with a few named fields.
HEADER_BYTES = 256
USED_MEMORY_FIELD = b"\xfa\x08used-mem"
INT32_ENCODING = 0xC2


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


def needed_bytes(folder: Path) -> int:
    """The memory that the server used when it saved the copy; 0 if unknown or without a copy."""
    try:
        with (folder / SAVED).open("rb") as file:
            _, _, value = file.read(HEADER_BYTES).partition(USED_MEMORY_FIELD)
        if value[0] == INT32_ENCODING:
            return int.from_bytes(value[1:5], "little")
        return int(value[1 : 1 + value[0]])  # from 2 GiB on: a length, then decimal digits
    except (OSError, IndexError, ValueError):
        return 0


def stage(folder: Path) -> bool:
    """Move the copy to where the next server loads it; returns whether there is one."""
    with suppress(OSError):
        (folder / SAVED).replace(folder / WORKING)
        return True
    delete_files(folder)
    return False
