""".ci/run, with stand-ins for make and for every installer."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests import durations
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
SKIPS = """
import pytest

@pytest.mark.parametrize("language", ["go", "javascript"])
def test_call(language):
    pytest.skip("go-redis/v9 is not in the cache" if language == "go" else "not installed")

@pytest.mark.skipif(True, reason="not installed")
def test_marker():
    pass
"""
SIMILAR_CASES = """
import pytest
from pytest import mark

@pytest.fixture(autouse=True)
def log(request):
    with open("tests.log", "a") as log:
        print(request.node.name, file=log)

@mark.parametrize("shards", [1, 2])
def test_quick(shards): ...

@mark.slow
@mark.parametrize(("shards", "fault"), [(1, "kill"), (2, "kill"), (1, "freeze")])
def test_ring(shards, fault): ...

@mark.slow
@mark.parametrize("seed", [1, 2])
def test_seeded(seed): ...

@mark.slow
@mark.parametrize("release", ["1380ced5", "3387e5b", "b6e4c489"])
def test_upgrade(release): ...

@mark.slow
@mark.every_case
@mark.parametrize("shards", [1, 2])
def test_marked(shards): ...
"""
LONG_MODULE = """
import pytest
from pytest import mark

@pytest.fixture(autouse=True)
def log(request):
    with open("tests.log", "a") as log:
        print(request.node.name, file=log)

def test_quick_in_a_long_module(): ...

@mark.slow
@mark.parametrize("shards", [1, 2, 4])
def test_listed(shards): ...

@mark.slow
@mark.parametrize("shards", [1, 2])
def test_one_case(shards): ...

@mark.slow
def test_unlisted(): ...
"""
TIERS = """
quick = []
budget = {}
long."ring/test_long.py" = ["test_listed", "test_one_case[1]"]
"""
STAND_INS = {
    **dict.fromkeys(("apt-get", "dpkg-deb", "npm", "faketime", "javac", "promtool"), ""),
    "micromamba": 'mkdir -p "$3/bin"; for it in go pip; do ln -sf /bin/true "$3/bin/$it"; done',
    "git": '[ "$1" != rev-parse ] || echo c0ffee',
    "python3": f'[ "$2" = venv ] || exec {sys.executable} "$@"\n'
    'mkdir -p "$3/bin"; ln -s /bin/true "$3/bin/pip"',
    "make": f"""echo "$*" >>make.log
case "$*" in
  *" lint "*) test -e fixed ;;
  test | *"test-all PYTEST_ARGS=tests/unit" | *test_client_calls*)
    PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 {sys.executable} -m pytest $PYTEST_OPTIONS ;;
esac""",
}


@pytest.fixture
def run_ci(tmp_path):
    """Returns the exit code, the summary, the calls of make and the tests that ran."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    shutil.copy(ROOT / "Makefile", tmp_path)
    (tmp_path / "tests/unit").mkdir(parents=True)
    for name in ("ci_plugin.py", "durations.py", "release_cases.py", "releases.py", "tiers.py"):
        shutil.copy(ROOT / "tests" / name, tmp_path / "tests")
    shutil.copy(ROOT / "CHANGELOG.md", tmp_path)
    (tmp_path / "tests/tiers.toml").write_text(TIERS)
    (tmp_path / "tests/unit/test_x.py").write_text(TESTS)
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
        calls = re.sub(r"BIN=\S+", "BIN", logs[0].read_text())  # it differs between runs
        return result.returncode, summary, calls.splitlines(), logs[1].read_text().splitlines()

    return run


def test_all_stages_run_and_only_their_failures_are_repeated(run_ci, tmp_path):
    code, summary, calls, tests = run_ci()
    assert code == 1
    assert "c0ffee" in summary
    assert "lint" in summary
    assert re.findall(r"test_x.py::.*", summary) == ["test_x.py::test_it[bad one]"] * 2
    assert "demo" in calls[-1]
    measured = durations.read(tmp_path / durations.MEASURED)
    assert measured.keys() == {"unit/test_x.py"}
    repeat = re.search(r"\.ci/run (--failed) (\S+)", summary).groups()
    assert run_ci(*repeat)[0] == 1

    (tmp_path / "fixed").touch()
    code, _, repeated_calls, repeated_tests = run_ci(*repeat)
    assert (code, len(repeated_calls)) == (0, 3)
    assert repeated_tests == [line for line in tests if line.startswith("bad")]
    assert durations.read(tmp_path / durations.MEASURED) == measured

    code, summary, all_calls, _ = run_ci()
    assert (code, all_calls) == (0, calls)
    assert "c0ffee" in summary
    assert not [*tmp_path.glob("tmp.*")]


def test_an_interrupted_run_leaves_no_durations(run_ci, tmp_path):
    run_ci()
    assert (tmp_path / durations.MEASURED).exists()
    script = (tmp_path / ".ci/run").read_text()
    last_stage = '  stage "newest: demo"'
    (tmp_path / ".ci/run").write_text(script.replace(last_stage, f"kill $$\n{last_stage}"))
    code, _, calls, _ = run_ci()
    assert (code, "demo" in calls[-1]) == (1, False)
    assert not (tmp_path / durations.MEASURED).exists()


def test_an_ordinary_run_omits_similar_cases_and_unlisted_ones_of_long_modules(run_ci, tmp_path):
    (tmp_path / "fixed").touch()
    (tmp_path / "tests/unit/test_x.py").write_text(SIMILAR_CASES)
    (tmp_path / "tests/ring").mkdir()
    (tmp_path / "tests/ring/test_long.py").write_text(LONG_MODULE)
    code, _, _, tests = run_ci()
    release_code, _, _, release_tests = run_ci("--release")
    assert (code, release_code, len(set(release_tests))) == (0, 0, 19)
    assert set(release_tests) - set(tests) == {
        "test_ring[1-kill]",
        "test_upgrade[b6e4c489]",
        "test_listed[1]",
        "test_one_case[2]",
        "test_unlisted",
    }
    recorded = durations.read(tmp_path / "build/durations.txt")
    counts = {module: row.tests for module, row in recorded.items()}
    assert counts == {"unit/test_x.py": 5, "ring/test_long.py": 2}


def test_release_stages_run_separately_and_include_every_folder(run_ci, tmp_path):
    def test_calls(*stages):
        code, _, calls, _ = run_ci("--release", *stages)
        assert code == 0
        return [call.removeprefix("--assume-old=lint ") for call in calls[1:]]

    (tmp_path / "fixed").touch()
    for folder in ("generated", "ring", "new"):
        (tmp_path / "tests/integration" / folder).mkdir(parents=True)
        (tmp_path / "tests/integration" / folder / f"test_{folder}.py").touch()
    bad_day = "tests/integration/ring/test_bad_day.py"
    assert test_calls("ring", "new", "generated") == [
        "test-all PYTEST_WORKERS=2 PYTEST_ARGS=tests/integration/generated",
        "test-all PYTEST_ARGS=tests/integration/new",
        f"test-all PYTEST_WORKERS=2 PYTEST_ARGS={bad_day}",
        f"test-all PYTEST_ARGS=tests/integration/ring --ignore={bad_day}",
    ]
    stages = ["generated", "new", "ring", "unit", "oldest-python", "newest", "oldest-clients"]
    stages += ["oldest-cryptography", "oldest-redis", "four-shards", "dates"]
    separate_calls = [test_calls(stage) for stage in stages]
    assert [len(calls) for calls in separate_calls] == [1, 1, 2, 1, 1, 2, 1, 1, 1, 1, 2]
    assert test_calls() == [call for calls in separate_calls for call in calls]


def test_a_repeat_keeps_the_stages_of_its_release_run(run_ci, tmp_path):
    code, summary, _, _ = run_ci("--release", "unit")
    assert code == 1
    (tmp_path / "fixed").touch()
    code, _, calls, tests = run_ci(*re.search(r"\.ci/run (--failed) (\S+)", summary).groups())
    assert (code, len(calls), len(tests)) == (0, 2, 1)


def test_unknown_stage_and_folder_that_no_run_left_are_rejected(run_ci, tmp_path):
    for arguments in (("--failed", tmp_path), ("--release", "unit", "uni"), ("unit",)):
        assert run_ci(*arguments) == (2, "", [], [])


def test_a_skip_fails_unless_it_is_listed(run_ci, tmp_path):
    (tmp_path / "fixed").touch()
    (tmp_path / "tests/test_ties_readers.py").write_text(SKIPS)
    (tmp_path / "tests/test_import.py").write_text("import pytest; pytest.importorskip('absent')")
    code, summary, _, _ = run_ci()
    assert code == 1
    assert set(re.findall(r"tests/\S+", summary)) == {
        "tests/test_import.py",
        "tests/test_ties_readers.py::test_call[javascript]",
        "tests/test_ties_readers.py::test_marker",
    }


@pytest.mark.parametrize(
    ("installer", "stages"),
    [
        ("apt-get", {"system packages"}),
        ("npm", {"npm packages"}),
        (
            "micromamba",
            {
                "servers",
                "Kubernetes",
                "toolchains",
                "oldest Node.js",
                "newest runtimes",
                "newest dependencies",
                "oldest Python",
                "oldest Python's dependencies",
            },
        ),
    ],
)
def test_a_failed_installation_fails_the_run(run_ci, tmp_path, installer, stages):
    (tmp_path / "fixed").touch()
    for folder in ("generated", "kubernetes"):
        (tmp_path / "tests" / folder).mkdir()
        (tmp_path / "tests" / folder / f"test_{folder}.py").touch()
    (tmp_path / installer).write_text("#!/bin/sh\nexit 1\n")
    code, summary, _, _ = run_ci("--release", "generated", "kubernetes", "oldest-clients")
    assert (code, set(re.findall(r"set-up: (.*)", summary))) == (1, stages)
