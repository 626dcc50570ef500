"""Records a release's fixtures: `python -m tests.compatibility.record COMMIT`."""

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.compatibility import (
    cli_session,
    history,
    interface,
    outboxes,
    record_archive,
    record_chains,
    record_counters,
    record_lifecycle,
    record_prizes,
    record_sign_in,
)
from tests.compatibility.agent_process import (
    INTERFACE,
    RELEASES,
    Agent,
    archive,
    export_release,
    wait_for,
)


def record_interface(agent):
    """Add the release's interface to that of all earlier ones."""
    with agent.python(interface.__file__, stdout=subprocess.PIPE, text=True) as process:
        lines = set(process.stdout.read().splitlines())
    assert process.returncode == 0
    lines.update(interface.http_api(agent.api.get("/openapi.json")))
    lines.update(interface.metrics(agent.metrics()))
    lines.update(INTERFACE.read_text().splitlines())
    INTERFACE.write_text("".join(f"{line}\n" for line in sorted(lines)))


def record(eu, us, target):
    eu.start()
    us.start()
    history.write_monday(eu, us)
    history.write_tuesday(eu, us)
    us.stop()
    # Otherwise an agent that opens the fixture would connect to the recorded port.
    eu.api.send("POST", "/v1/ring/members/us/remove", {"force": True})
    eu.write("points", *history.LAST_WRITES)
    if (eu.tree / "agent/store/journal.py").exists():
        eu.kill()
        archive(eu.data_dir, target / "killed.tar.xz")
        eu.start()
    wait_for(lambda: {key: eu.scores(*key) for key in history.SCORES}, history.SCORES)
    (target / "responses.json").write_text(json.dumps(history.read_all(eu), indent=1) + "\n")
    with (target / "final.jsonl").open("wb") as file:
        eu.api.download(history.FINAL, {"format": "jsonl"}, {}, file.write)
    record_interface(eu)
    eu.stop()
    archive(eu.data_dir, target / "stopped.tar.xz")
    eu.command("backup", target / "eu.backup")


def has_exchanged(agent, peer):
    members = agent.api.get("/v1/ring")["members"]
    return any(each["name"] == peer and each["cursor"] for each in members)


def record_release(tree: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)
    outboxes.record(tree, target)
    if (tree / "client/tallyring/consumer.py").exists():  # as old as leagues and backup manifests
        record_prizes.record(tree, target)
    if (tree / "agent/archive").exists():
        record_archive.record(tree, target)
    if (tree / "agent/backups/timelines.py").exists():
        record_counters.record(tree, target)
    if (tree / "agent/backups/chains.py").exists():
        record_chains.record(tree, target)
    if (tree / "agent/replica/member_merges.py").exists():  # as old as moved ends and deletions
        record_lifecycle.record(tree, target)
    if (tree / "agent/crdt/past_sums.py").exists():  # as old as merges of tiers and seats
        record_sign_in.record(tree, target)
    with (
        tempfile.TemporaryDirectory() as folder,
        Agent(Path(folder), "eu", history.TUESDAY, tree) as eu,
        Agent(Path(folder), "us", history.TUESDAY, tree, [eu.api.url]) as us,
    ):
        record(eu, us, target)
        with Agent(Path(folder), "ap", history.TUESDAY, tree, [eu.api.url]) as ap:
            eu.start()
            ap.start()
            wait_for(lambda: ap.scores("points"), history.SCORES["points", "all"])
            wait_for(lambda: eu.api.get("/v1/ring")["identity"]["complete"])
            wait_for(lambda: has_exchanged(eu, "ap"))  # otherwise the audit skips that peer
            cli_session.record(eu, ap, target / "cli.jsonl")


def main(commit: str) -> None:
    """Record an export of the commit, because a worktree would report the installed version."""
    with tempfile.TemporaryDirectory() as folder:
        record_release(export_release(commit, Path(folder)), RELEASES / commit)


if __name__ == "__main__":
    main(*sys.argv[1:])
