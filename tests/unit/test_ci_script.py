""".ci/run, with stand-ins for make and for every installer."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.release_cases import RELEASES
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
STAND_INS = {
    **dict.fromkeys(("apt-get", "dpkg-deb", "npm", "faketime", "promtool"), ""),
    "micromamba": 'mkdir -p "$3/bin"; for it in go pip; do ln -sf /bin/true "$3/bin/$it"; done',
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
    (tmp_path / "tests").mkdir()
    for name in ("ci_plugin.py", "release_cases.py"):
        shutil.copy(ROOT / "tests" / name, tmp_path / "tests")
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
        calls = re.sub(r"BIN=\S+", "BIN", logs[0].read_text())  # it differs between runs
        return result.returncode, summary, calls.splitlines(), logs[1].read_text().splitlines()

    return run


def test_all_stages_run_and_only_their_failures_are_repeated(run_ci, tmp_path):
    code, summary, calls, tests = run_ci()
    assert code == 1
    assert "c0ffee" in summary
    assert "lint" in summary
    assert re.findall(r"test_x.py::.*", summary) == ["test_x.py::test_it[bad one]"] * 2
    assert "2027-01-01" in calls[-1]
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


def test_an_ordinary_run_omits_only_similar_cases_and_the_second_date(run_ci, tmp_path):
    (tmp_path / "fixed").touch()
    (tmp_path / "test_x.py").write_text(SIMILAR_CASES)
    code, _, calls, tests = run_ci()
    release_code, _, release_calls, release_tests = run_ci("--release")
    assert (code, release_code, len(set(release_tests))) == (0, 0, 12)
    assert set(release_tests) - set(tests) == {"test_ring[1-kill]", "test_upgrade[b6e4c489]"}
    assert release_calls[:-1] == calls
    assert "2028-02-29" in release_calls[-1]
    assert re.fullmatch(r"\d+ test_x.py\n", (tmp_path / "build/durations.txt").read_text())


def test_every_recorded_release_has_its_place():
    assert {path.name for path in (ROOT / "tests/compatibility/releases").iterdir()} == {*RELEASES}


def test_folder_that_no_run_left_is_rejected(run_ci, tmp_path):
    assert run_ci("--failed", tmp_path) == (2, "", [], [])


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
            },
        ),
    ],
)
def test_a_failed_installation_fails_the_run(run_ci, tmp_path, installer, stages):
    (tmp_path / "fixed").touch()
    (tmp_path / installer).write_text("#!/bin/sh\nexit 1\n")
    code, summary, _, _ = run_ci()
    assert (code, set(re.findall(r"set-up: (.*)", summary))) == (1, stages)


def test_release_checks_run_on_request_or_when_their_files_differ(run_ci, tmp_path):
    def write(name, text):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")

    def git(*arguments):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.check_output(command, cwd=tmp_path, text=True)

    def checks(*arguments):
        code, _, calls, _ = run_ci(*arguments)
        assert code == 0
        selected = " ".join(call for call in calls if not re.search("--ignore|BIN", call))
        return set(re.findall("generated|test_cluster|test_client_tls|tls_chains", selected))

    (tmp_path / "git").unlink()
    write("make", '#!/bin/sh\necho "$*" >>make.log')
    write("pyproject.toml", 'version = "1.2.0"')
    write("client/pyproject.toml", 'version = "1.2.0"')
    write("deploy/helm/Chart.yaml", "version: 1.2.0")
    write("docs/reference/openapi.json", "{}")
    write("examples/go/main.go", "")
    write("agent/tls.py", "import cryptography")
    git("init", "--quiet")
    git("add", ".")
    git("commit", "--quiet", "--no-gpg-sign", "--message=Release")
    every_check = {"generated", "test_cluster", "test_client_tls", "tls_chains"}
    assert checks() == every_check  # no release is recorded

    write(f"tests/compatibility/releases/{git('rev-parse', 'HEAD')[:8]}/cli.jsonl", "")
    write("pyproject.toml", 'version = "1.3.0.dev0"')
    write("client/pyproject.toml", 'version = "1.3.0.dev0"')
    write("deploy/helm/Chart.yaml", "version: 1.3.0-dev.0")
    assert checks() == set()
    assert checks("--release") == every_check

    write("examples/go/main.go", "package main")
    assert checks() == {"generated"}

    write("examples/go/main.go", "")
    write("docs/reference/openapi.json", "[]")
    write("agent/tls.py", "import cryptography.x509")
    assert checks() == {"generated", "tls_chains"}

    write("client/pyproject.toml", 'version = "1.3.0.dev0"\ndependencies = []')
    write("deploy/helm/Chart.yaml", "version: 1.3.0-dev.0\nname: other")
    assert checks() == every_check
