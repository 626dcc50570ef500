"""Child processes import nothing from the working folder."""

import os
import subprocess
import sys

import pytest

from tests.integration.store.test_failed_sync import ROOT

pytestmark = pytest.mark.slow

MODULES = ["agent", "cluster", "json", "msgspec", "multiprocessing", "selectors"]
PROGRAMS = {
    "flush": """
from pathlib import Path
from agent.store import tables_writer
from tests.integration.fixtures.store_rig import SqliteBench, cell

tables_writer.SMALL_BYTES_MAX = -1
bench = SqliteBench(Path("tallyring.db"))
bench.store._tables._flush_in_thread = None  # no fallback
bench.store.begin(7)
bench.begin_anew()
bench.put(cell("a", 1))
bench.store.flush()
bench.store.close()
""",
    "local ring": """
from cluster.testing.ring import Ring

with Ring(["eu"]):
    pass
""",
    "simulator": """
from tests.simulator import soak

soak.SEEDS_A_TASK = 1
soak._block = "{}".format  # starts the workers without simulating
soak.Soak.add = lambda *_: sys.exit()
soak.soak(1, 1, print, processes=1)
""",
}


@pytest.mark.parametrize("program", PROGRAMS)
def test_modules_in_the_working_folder_are_not_imported(tmp_path, program):
    for name in MODULES:
        (tmp_path / f"{name}.py").write_text(f"open('{name}.imported', 'w').close()")
    # As in the `tallyring` script, the parent's own path does not have the working folder.
    source = f"import sys; sys.path[0] = {str(ROOT)!r}\n{PROGRAMS[program]}"
    run = subprocess.run(
        [sys.executable, "-c", source],
        cwd=tmp_path,
        env={**os.environ, "PYTHONSAFEPATH": ""},
        capture_output=True,
        text=True,
        check=False,
    )
    assert [path.stem for path in tmp_path.glob("*.imported")] == []
    assert run.returncode == 0, run.stderr
