"""`tallyring bench` runs the benchmark of a source checkout."""

from __future__ import annotations

import importlib.util
import subprocess
import sys
from pathlib import Path

import click


@click.command(context_settings={"ignore_unknown_options": True, "help_option_names": []})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def bench(arguments: tuple[str, ...]) -> None:
    """Run the benchmarks (requires a source checkout)."""
    root = Path(__file__).resolve().parents[2]
    if importlib.util.find_spec("bench") is None and not (root / "bench").is_dir():
        raise click.ClickException("the benchmark needs a source checkout: run 'make bench' there")
    done = subprocess.run([sys.executable, "-m", "bench", *arguments], cwd=root, check=False)
    raise SystemExit(done.returncode)
