""".ci/run, with stand-ins for make and for every installer."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.unit.documents import ROOT

pytestmark = pytest.mark.slow
TESTS = """
import os, pytest

@pytest.mark.parametrize("name", ["good", "bad one"])
def test_it(name):
    with open("tests.log", "a") as log:
        print(name, os.environ["PATH"], sep="|", file=log)
    assert name == "good" or os.path.exists("fixed")
"""
STAND_INS = {
    **dict.fromkeys(("apt-get", "micromamba", "npm", "faketime", "promtool"), ""),
    "git": '[ "$1" != rev-parse ] || echo c0ffee',
    "python3": f'[ "$2" = venv ] || exec {sys.executable} "$@"\n'
    'mkdir -p "$3/bin"; ln -s /bin/true "$3/bin/pip"',
    "make": f"""echo "$*" >>make.log
case "$*" in
  *" lint "*) test -e fixed ;;
  *" test" | *2027*) PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 {sys.executable} -m pytest $PYTEST_OPTIONS ;;
esac""",
}


@pytest.fixture
def run_ci(tmp_path):
    """Returns the exit code, the summary, the calls of make and the tests that ran."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    shutil.copy(ROOT / "Makefile", tmp_path)
    (tmp_path / "test_x.py").write_text(TESTS)
    for name, script in STAND_INS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o700)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "TMPDIR": str(tmp_path)}

    def run(*arguments):
        logs = tmp_path / "make.log", tmp_path / "tests.log"
        for log in logs:
            log.write_text("")
        command = [tmp_path / ".ci/run", *arguments]
        result = subprocess.run(
            command, env=environment, capture_output=True, text=True, check=False
        )
        summary = result.stdout.partition("== Commit")[2]
        return result.returncode, summary, *(log.read_text().splitlines() for log in logs)

    return run


def test_all_stages_run_and_only_their_failures_are_repeated(run_ci, tmp_path):
    code, summary, calls, tests = run_ci()
    assert code == 1
    assert "c0ffee" in summary
    assert "lint" in summary
    assert re.findall(r"test_x.py::.*", summary) == ["test_x.py::test_it[bad one]"] * 2
    assert "2028-02-29" in calls[-1]
    repeat = re.search(r"\.ci/run (--failed) (\S+)", summary).groups()
    assert run_ci(*repeat)[0] == 1

    (tmp_path / "fixed").touch()
    code, _, repeated_calls, repeated_tests = run_ci(*repeat)
    assert (code, len(repeated_calls)) == (0, 3)
    assert repeated_tests == [line for line in tests if line.startswith("bad")]

    code, summary, all_calls, _ = run_ci()
    assert (code, all_calls) == (0, calls)
    assert "c0ffee" in summary
    assert not [*tmp_path.glob("tmp.*")]


def test_folder_that_no_run_left_is_rejected(run_ci, tmp_path):
    assert run_ci("--failed", tmp_path) == (2, "", [], [])
