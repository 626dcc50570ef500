"""The installed pytest plugin, used from another project."""

import os
import re
import subprocess
import sys
import tomllib
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cluster.testing.ring import Ring
from tests.unit.documents import page

ROOT = Path(__file__).parents[3]
PLUGIN = tomllib.loads(page("pyproject.toml"))["project"]["entry-points"]["pytest11"]["tallyring"]


def run_pytest(project, *plugins):
    """Load only these plugins, because the installed entry point may predate this checkout."""
    command = [sys.executable, "-m", "pytest", "-q", *(f"-p{name}" for name in plugins)]
    env = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    run = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True, check=False)
    return run.stdout + run.stderr


@pytest.mark.parametrize("file", ["cluster.py", "agent.py", "cluster/__init__.py"])
def test_a_module_with_a_colliding_name_fails_only_ring_tests(tmp_path, file):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).write_text("OWNER = 'game'")
    name = Path(file).parts[0].removesuffix(".py")
    (tmp_path / "test_game.py").write_text(
        f"""
import sys

def test_before_import(tallyring_ring): ...

def test_unrelated():
    assert not {{"agent", "cluster"}} & set(sys.modules)
    import {name}
    assert {name}.OWNER == "game"

def test_after_import(tallyring_ring): ...
"""
    )
    output = run_pytest(tmp_path, PLUGIN)
    assert "1 passed, 2 errors" in output, output
    location = tmp_path / Path(file).parts[0]
    assert output.count(f"{location} shadows Tallyring's package {name!r}") >= 2


@pytest.mark.parametrize("installed", [[], [PLUGIN]])
def test_the_former_plugin_module_still_provides_the_fixtures(tmp_path, installed):
    (tmp_path / "test_game.py").write_text(
        """
import pytest

def test_fixtures(tallyring_ring_factory):
    with pytest.raises(ValueError, match="regions"):
        tallyring_ring_factory([])
"""
    )
    assert "1 passed" in run_pytest(tmp_path, *installed, "cluster.testing.plugin")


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
