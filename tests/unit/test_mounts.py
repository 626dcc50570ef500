"""Which declarations make a folder unavailable. Real mounts are in test_backup_mounts.py."""

from pathlib import Path

import pytest

from agent.backups import mounts
from agent.backups.bucket import Bucket, bucket_at
from agent.errors import StoreError


@pytest.fixture
def point(tmp_path, monkeypatch):
    """An empty mount point on a machine that declares nothing yet."""
    monkeypatch.setattr(mounts, "FSTAB", tmp_path / "fstab")
    monkeypatch.setattr(mounts, "UNITS", tmp_path)
    (point := tmp_path.resolve() / "my backups").mkdir()
    (tmp_path / "link").symlink_to(point)
    return point


@pytest.mark.parametrize(
    ("file", "text", "is_missing"),
    [
        ("fstab", r"nas:/export {parent}/my\040backups/ nfs nofail 0 0", True),
        ("fstab", "\n/dev/sdb\t{parent}/link\text4", True),
        ("fstab", r"  #nas:/export {parent}/my\040backups nfs nofail", False),
        ("fstab", "/dev/sda / ext4 defaults\n/swap none swap sw\n/dev/sdb {parent}/my xfs", False),
        ("fstab", "{parent} {parent}/link none bind,nofail", True),
        ("fstab", "{parent}/gone {parent}/link none bind", True),
        ("fstab", r"{parent}/my\040backups {parent}/link none rbind", False),
        ("a.mount", "[Mount]\nWhat=nas:/export\nWhere = {parent}/my backups\n", True),
        ("a.mount", "[Mount]\nWhat={parent}/link\nWhere={parent}/my backups\nOptions=bind", False),
        ("a.mount", "[Mount]\n;Where={parent}/my backups\n", False),
    ],
)
def test_declarations(point, file, text, is_missing):
    (point.parent / file).write_text(text.format(parent=point.parent))
    for folder in (point.parent / "link", point.parent / "link/not/created"):
        assert mounts.missing_mount(folder) == (point if is_missing else None)
    assert mounts.missing_mount(point.parent) is None


def test_a_mounted_folder_does_not_need_the_mounts_above_it(point, monkeypatch):
    mounts.FSTAB.write_text(f"/dev/sdb {point.parent} auto nofail")
    assert mounts.missing_mount(point) == point.parent
    monkeypatch.setattr("os.path.ismount", lambda path: Path(path) == point)
    assert mounts.missing_mount(point / "ring") is None


def test_an_unavailable_store_is_neither_empty_nor_written(point):
    bucket = Bucket(str(point))
    (point.parent / "a.mount").write_text(f"Where={point}")
    for action in (
        bucket.objects,
        bucket.folders,
        lambda: bucket.write("ring/key", b""),
        lambda: bucket.delete(["ring/key"]),
        lambda: bucket_at(str(point / "new")),
    ):
        with pytest.raises(StoreError, match="is not mounted"):
            action()
    assert [*point.iterdir()] == []


@pytest.mark.parametrize("checks", range(1, 8))
def test_an_unmount_after_any_check_leaves_the_disk_beneath_empty(point, monkeypatch, checks):
    """Like a lazy unmount, a rename keeps open folders usable, and changes what the path names."""
    (point.parent / "a.mount").write_text(f"Where={point}")
    left = [True] * checks

    def is_mount(path):
        is_mounted = Path(path) == point and bool(left) and left.pop()
        if is_mounted and not left:
            point.rename(point.with_name("detached"))
            point.mkdir()
        return is_mounted

    monkeypatch.setattr("os.path.ismount", is_mount)
    with pytest.raises(StoreError):  # noqa: PT012
        bucket = bucket_at(str(point / "new/store"))
        for _ in range(checks):
            bucket.write("ring/eu/key", b"x")
    assert not left
    assert [*point.iterdir()] == []


@pytest.mark.parametrize(
    ("table", "is_hidden"),
    [
        # Each mount has its ID, its parent's ID and its place. The oldest comes first.
        ("1 0 /, 2 1 {point}", False),
        ("1 0 /, 2 1 {point}, 3 2 {point}", False),  # on top of an automount, or a unit's exception
        ("1 0 /, 2 4 {point}, 3 2 {point}/ring, 4 1 {point}", True),
        ("1 0 /, 2 4 {point}-2, 4 1 {point}-2", False),
        ("2 1 {point}, 1 0 /, 0 9 /", False),  # the root was moved
    ],
)
def test_a_new_mount_beneath_an_old_one_makes_the_folder_unavailable(
    point, monkeypatch, table, is_hidden
):
    monkeypatch.setattr(mounts, "MOUNTINFO", point.with_name("mountinfo"))
    rows = (row.split() for row in table.split(", "))
    lines = (f"{own} {parent} 0:1 / {place} rw - nfs nas:/ rw" for own, parent, place in rows)
    mounts.MOUNTINFO.write_text("\n".join(lines).format(point=str(point).replace(" ", r"\040")))
    assert mounts.hidden_mount(point.with_name("link") / "ring") == (point if is_hidden else None)
