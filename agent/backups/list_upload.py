"""Stores the lists of a full copy. A list that erasures keep changing is uploaded once per week.

The store keeps one version of a list, which all backups share. It may still have names that a
backup's database has erased, so a restored agent repeats its purge (agent/store/backup.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path

from agent.backups.catalog import ListFile, Manifest, ShardBackup, newest_lists
from agent.backups.destination import Destination, sha256_of
from agent.backups.erasure_list import erasures_in
from agent.backups.kept_times import LIST_REFRESH_MS
from agent.backups.object_store import Stored
from agent.boards.erasures import Erasures
from agent.store.backup import SCHEDULED_FOLDER
from agent.store.list_changes import open_unchanging
from agent.store.lists.folder import ListFolder, is_intact, list_files, lists_folder
from agent.store.lists.list_file import unpaced


class ListUpload:
    """Its methods raise StoreError or OSError. `objects` are those of the region."""

    def __init__(
        self,
        destination: Destination,
        database: Path,
        part: ShardBackup,
        objects: Mapping[str, Stored],
        keep_ms: int,
    ) -> None:
        self._destination, self._database, self._part = destination, database, part
        self._stored = newest_lists(objects)
        now_ms = max([part.taken_ms, *(each.written_ms for each in objects.values())])
        self._recent = {
            name
            for name, each in self._stored.items()
            if now_ms - objects[part.list_key(each)].written_ms < min(keep_ms, LIST_REFRESH_MS)
        }

    def run(self, previous: Manifest | None) -> tuple[list[ListFile], list[str]]:
        """Returns the `lists` and `unpurged` of the manifest that follows `previous`."""
        known = {each.name: each for each in previous.lists} if previous else {}
        lists: list[ListFile] = []
        for path in list_files(lists_folder(self._database)):
            with suppress(FileNotFoundError):  # deleted meanwhile
                lists += self._store(path, known.get(path.name))
        unpurged = {name for name, each in known.items() if not each.modified_ns}
        unpurged.update((previous and previous.unpurged) or ())
        unpurged &= self._stored.keys() - {each.name for each in lists}
        for name in unpurged - self._recent:
            self._purge_stored(self._stored[name])
        return lists, sorted(unpurged & self._recent)

    def _store(self, path: Path, known: ListFile | None) -> list[ListFile]:
        if (stored := self._stored.get(path.name)) is None:
            return [*self._destination.write_lists(self._part, [path], ())]
        identity = path.name, (status := path.stat()).st_size, status.st_mtime_ns
        if known == (unchanged := ListFile(*identity, stored.sha256)):
            return [unchanged]
        if path.name in self._recent:
            return [stored]
        with open_unchanging(path) as file:
            if sha256_of(file) == stored.sha256:
                return [unchanged]
        if not is_intact(path):  # it must not replace the only version in the store
            return [ListFile(*identity, self._purge_stored(stored))]
        return [*self._destination.write_lists(self._part, [path], ())]

    @cached_property
    def _erased(self) -> Erasures:
        return Erasures().with_rows(erasures_in(self._database).missing_rows(Erasures()))

    def _purge_stored(self, stored: ListFile) -> str:
        """Remove erased names from a list that only the store has; returns its new checksum."""
        key, folder = self._part.list_key(stored), self._database.parent / SCHEDULED_FOLDER
        self._destination.require_room(2 * stored.size_bytes)
        with (path := folder / stored.name).open("wb+") as file:
            file.writelines(self._destination.bucket.read(key))
            file.seek(0)
            is_valid = sha256_of(file) == stored.sha256
        if is_valid:  # a new checksum would hide the corruption from `backups verify`
            with closing(ListFolder(folder, lambda _: 0)) as lists:
                list(lists.erasing(self._erased, None, unpaced))
            (stored,) = self._destination.write_lists(self._part, [path], {key})
        path.unlink()
        return stored.sha256
