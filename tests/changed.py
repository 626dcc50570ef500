"""Prints the folders of tests that a change touches: python -m tests.changed BASE."""

import re
import subprocess
import sys
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).parents[1]

# The folders of tests that cover each part of the repository. The longest matching path applies.
COVERED_BY = {
    "agent": "api ring",
    "agent/api": "api reader",
    "agent/archive": "backups",
    "agent/backups": "backups property",
    "agent/boards": "api families finals property scoring",
    "agent/console": "clients",
    "agent/crdt": "compatibility property",
    "agent/finals": "compatibility finals property",
    "agent/gossip": "gossip property ring",
    "agent/host": "api ring",
    "agent/host/systemd.py": "commands machines",
    "agent/leagues": "finals property",
    "agent/projection": "families ranks",
    "agent/ranks": "families ranks reader",
    "agent/reader": "reader",
    "agent/region": "shards",
    "agent/rejoin": "ring",
    "agent/repair": "repair",
    "agent/replica": "property scoring",
    "agent/retention": "property retention",
    "agent/scheduling": "api ring",
    "agent/service": "api families scoring shards",
    "agent/startup": "backups compatibility ring shards",
    "agent/store": "compatibility store",
    "agent/workers": "workers",
    "bench": "benchmarks",
    "client": "clients",
    "cluster": "commands",
    "cluster/demo": "commands property",
    "cluster/commands/operations/check.py": "commands machines",
    "cluster/commands/ring/folder.py": "commands compatibility machines",
    "cluster/commands/operations/backups.py": "commands docs",
    "cluster/commands/operations/restore.py": "commands docs",
    "cluster/commands/everyday/status.py": "commands docs",
    "cluster/local_ring": "commands ring",
    "cluster/machine": "machines",
    "cluster/tables": "commands compatibility",
    "cluster/testing": "clients",
    "deploy": "docs kubernetes machines",
    "docs": "docs",
    "docs/guides/generated-clients.md": "docs generated",
    "docs/operations/add-a-region.md": "docs machines",
    "docs/operations/install.md": "docs machines",
    "docs/operations/kubernetes.md": "kubernetes",
    "docs/operations/production.md": "docs machines",
    "docs/operations/runbook.md": "docs machines ring",
    "docs/operations/security.md": "docs machines",
    "docs/operations/upgrade.md": "compatibility machines",
    "docs/reference/openapi.json": "generated",
    "examples": "generated",
    "examples/puzzle": "docs",
    "manual": "docs",
    "constraints.txt": "api clients docs",
    "pyproject.toml": "clients docs",
    "pytest_tallyring.py": "clients",
    "README.md": "docs",
    "tests/chaos": "commands",
    "tests/simulator": "property",
}


def find_folders():
    """The folders that hold tests, by name."""
    paths = {path.parent.relative_to(ROOT) for path in (ROOT / "tests").rglob("test_*.py")}
    return {path.name: path for path in paths}


def touched_folders(changed_files):
    """The unit tests are always included, because they are cheap and cover every part."""
    folders, names = find_folders(), {"unit"}
    for file in map(PurePosixPath, _with_importers(changed_files)):
        if file.name == "conftest.py":
            names.update(name for name, path in folders.items() if path.is_relative_to(file.parent))
        names.update(name for name, path in folders.items() if file.is_relative_to(path))
        part = next((str(path) for path in (file, *file.parents) if str(path) in COVERED_BY), None)
        names.update(COVERED_BY.get(part, "").split())
    return sorted(folders[name].as_posix() for name in names)


def _with_importers(files):
    """Add the files of tests/ that import one of these, directly or through other such files."""
    imports = {
        path.relative_to(ROOT).as_posix(): _imported_files(path.read_text())
        for path in (ROOT / "tests").rglob("*.py")
    }
    files = set(files)
    while importers := {file for file in imports.keys() - files if imports[file] & files}:
        files |= importers
    return files


def _imported_files(source):
    modules = set(re.findall(r"\btests(?:\.\w+)+", source))
    for package, names in re.findall(r"from (tests[\w.]*) import (\([^)]*\)|.*)", source):
        modules.update(f"{package}.{name}" for name in re.findall(r"\w+", names))
    return {module.replace(".", "/") + ".py" for module in modules}


def changed_since(base):
    """The files that differ from the common ancestor with `base`, also if they are uncommitted."""
    tracked = _git_paths("diff", "--name-only", "--no-renames", "-z", "--merge-base", base, "--")
    return tracked + _git_paths("ls-files", "--others", "--exclude-standard", "-z")


def _git_paths(*arguments):
    command = ["git", *arguments]
    result = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if result.returncode:
        sys.exit("error: git cannot list the changes; BASE must name a branch or a commit")
    return result.stdout.split("\0")[:-1]


if __name__ == "__main__":
    (base,) = sys.argv[1:]
    if not (changed := changed_since(base)):
        sys.exit(f"error: no file differs from {base}; name an earlier commit, as in BASE=HEAD~3")
    sys.stdout.write(" ".join(touched_folders(changed)) + "\n")
