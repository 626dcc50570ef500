"""`make test-changed` selects the folders of tests that a change touches."""

import subprocess
from pathlib import PurePosixPath

import pytest

from tests import changed


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setattr(changed, "ROOT", tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ("CHANGELOG.md", ""),
        ("agent/node.py", "api ring"),
        ("agent/region/deleted.py", "shards"),
        ("tests/integration/ring/test_a.py", "ring"),
        ("tests/integration/api/route_contract.txt", "api"),
        ("tests/integration/fixtures/outer.py", "shards"),
        ("tests/integration/fixtures/inner.py", "property shards"),
        ("tests/integration/conftest.py", "api ring shards"),
    ],
)
def test_folders_that_a_file_touches(root, file, expected):
    sources = {
        "unit/test_a.py": "",
        "property/test_a.py": "from tests.integration.fixtures import (\n other,\n inner,\n)",
        "integration/api/test_a.py": "",
        "integration/ring/test_a.py": "",
        "integration/shards/test_a.py": "from tests.integration.fixtures.outer import rig",
        "integration/fixtures/outer.py": "import tests.integration.fixtures.inner",
    }
    write(root / "tests", sources)
    names = {PurePosixPath(folder).name for folder in changed.touched_folders([file])}
    assert names == {"unit", *expected.split()}


def test_table_names_every_package_of_the_agent_and_every_folder_of_tests():
    packages = {f"agent/{path.parent.name}" for path in changed.ROOT.glob("agent/*/__init__.py")}
    assert packages <= changed.COVERED_BY.keys()
    assert [part for part in changed.COVERED_BY if not (changed.ROOT / part).exists()] == []
    assert {"unit", *" ".join(changed.COVERED_BY.values()).split()} == changed.find_folders().keys()


def test_changes_include_commits_edits_renames_and_new_files(root):
    def git(*arguments):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
        subprocess.run(command, cwd=root, check=True, capture_output=True)

    write(root, {name: name for name in ("kept", "edited", "old name")})
    git("init")
    git("add", ".")
    git("commit", "--no-gpg-sign", "--message=First")
    git("mv", "old name", "new name")
    git("commit", "--no-gpg-sign", "--message=Second")
    write(root, {"edited": "again", "untracked": ""})
    assert set(changed.changed_since("HEAD~1")) == {"edited", "old name", "new name", "untracked"}
    with pytest.raises(SystemExit, match="BASE"):
        changed.changed_since("absent")
