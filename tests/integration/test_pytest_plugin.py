"""The installed pytest plugin, used from another project."""

import re
import subprocess
import sys
from datetime import UTC, datetime

import pytest

from cluster.testing.ring import Ring
from tests.unit.documents import page


def test_the_guide_runs_in_an_empty_project(tmp_path):
    blocks = re.findall(r"```python\n(.*?)```", page("docs/guides/testing.md"), re.DOTALL)
    (tmp_path / "test_game.py").write_text("\n".join(blocks))
    command = [sys.executable, "-m", "pytest", "-q"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
    assert f"{len(blocks)} passed" in run.stdout


def test_regions_on_one_side_of_a_partition_still_replicate():
    start = datetime(2020, 2, 29, tzinfo=UTC)
    with Ring(["a", "b", "c"], now=start) as ring:
        ring.partition("a", "b")
        ring.client("a").count("visits", 3)
        ring.converge()
        assert [ring.client(region).counter("visits") for region in "abc"] == [3, 3, 0]
        with pytest.raises(ValueError, match="cannot go back"):
            ring.advance(days=-1)
        with pytest.raises(ValueError, match="unknown region"):
            ring.partition("d")
        assert ring.now == start
