"""Old files are made private, and secrets that other users can read are found."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from agent import node
from agent.config import load
from agent.store.private import exposed, make_private


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder that every user can reach; those of pytest are private."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def test_files_of_an_earlier_version_are_made_private(folder: Path) -> None:
    (folder / "valkey").mkdir()
    files = [folder / "tallyring.db", folder / "tallyring.db-wal", folder / "valkey" / "valkey.log"]
    for file in files:
        file.write_text("x")
        file.chmod(0o664)
    elsewhere = folder.parent / f"{folder.name}.link"
    (folder / "link").symlink_to(elsewhere)
    make_private(folder)
    modes = {path.stat().st_mode & 0o777 for path in files}
    assert modes == {0o600}
    assert {path.stat().st_mode & 0o777 for path in (folder, folder / "valkey")} == {0o700}


def test_a_secret_is_exposed_where_every_user_can_reach_it(folder: Path) -> None:
    secret = folder / "ring.secret"
    secret.write_text("x")
    for mode, found in ((0o600, []), (0o640, []), (0o644, [secret]), (0o602, [secret])):
        secret.chmod(mode)
        assert exposed((secret, None, folder / "absent")) == found
    folder.chmod(0o750)
    assert exposed((secret,)) == []


def test_a_symlinked_secret_has_the_mode_of_its_target(folder: Path) -> None:
    """Kubernetes mounts each file of a Secret through a symlink, whose own mode is 0777."""
    target, link = folder / "target", folder / "ring.secret"
    target.write_text("x")
    link.symlink_to(target)
    target.chmod(0o440)
    assert exposed((link,)) == []
    target.chmod(0o444)
    assert exposed((link,)) == [link]


@pytest.mark.parametrize(
    ("in_file", "in_variable", "is_reported"),
    [
        (None, "redis://:secret@localhost", False),
        ("redis://localhost", "redis://:secret@localhost", False),
        ("redis://user@localhost:6379", None, False),
        ("redis://user:secret@localhost", None, True),
        ("redis://:secret@localhost", "redis://localhost", True),
        ("unix:///run/redis.sock?password=secret", None, True),
        ("redis+sentinel://localhost/main?sentinel_password=secret", None, True),
    ],
)
def test_a_readable_configuration_is_reported_only_if_it_contains_a_password(
    folder: Path,
    monkeypatch: pytest.MonkeyPatch,
    in_file: str | None,
    in_variable: str | None,
    is_reported: bool,
) -> None:
    path = folder / "agent.toml"
    text = '[agent]\nregion = "eu"\n[ring]\nname = "r"\nsecret_file = "ring.secret"\n'
    path.write_text(text + (f'[redis]\nurl = "{in_file}"\n' if in_file else ""))
    config = load(path, {"TALLYRING_REDIS_URL": in_variable} if in_variable else {})
    for setup in ("ignore_stray_signals", "configure_logging", "os.umask"):
        monkeypatch.setattr(f"agent.node.{setup}", lambda *_: None)

    def reported(mode: int) -> list[str]:
        path.chmod(mode)
        with capture_logs() as logs:
            node.prepare(config, path)
        return [line["path"] for line in logs if line["event"] == "secret_readable_by_all"]

    assert reported(0o644) == ([str(path)] if is_reported else [])
    assert reported(0o640) == []
