"""Keeps generated data between runs, outside the checkout."""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path


async def kept(folder: Path, build: Callable[[Path], Awaitable[None]]) -> Path:
    """Return `folder`, which `build` fills on first use. An interrupted build is never reused."""
    if not await asyncio.to_thread(folder.exists):
        print(f"  building {folder} ...", file=sys.stderr)
        folder.parent.mkdir(parents=True, exist_ok=True)
        draft = Path(tempfile.mkdtemp(prefix="incomplete-", dir=folder.parent))
        try:
            await build(draft)
            await asyncio.to_thread(draft.rename, folder)
        finally:
            shutil.rmtree(draft, ignore_errors=True)
    return folder
