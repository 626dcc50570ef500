"""Full copies need no access to `_journal`, but a chain there is never skipped silently."""

import errno
import json
from contextlib import closing
from types import SimpleNamespace

import pytest

from agent.backups.catalog import finished_parts
from agent.backups.folder_store import FolderStore
from agent.entry import rfc3339
from agent.errors import StoreError
from tests.integration.backups.test_chains import ann_at, play, restore
from tests.integration.fixtures.chain_rig import DAY_MS, Site


@pytest.fixture
def site(tmp_path, monkeypatch):
    with closing(Site(tmp_path, monkeypatch)) as site:
        yield site


@pytest.fixture
def journal(monkeypatch):
    """Listing it fails with `error`, if that is set. File modes would not restrict root."""
    journal, folders = SimpleNamespace(error=None), FolderStore.folders

    def guarded(store, prefix):
        if journal.error and prefix.startswith("_journal"):
            raise OSError(journal.error, errno.errorcode[journal.error])
        return folders(store, prefix)

    monkeypatch.setattr(FolderStore, "folders", guarded)
    return journal


def copies(site):
    return finished_parts(site.bucket.objects("ring"))


async def copy_after(site, days):
    (shard,) = site.shards
    site.now_ms += days * DAY_MS
    shard.add("ann", 1)
    await shard.copy()


async def test_full_copies_are_thinned_and_restored(site, journal):
    site.is_continuous, journal.error = False, errno.EACCES
    site.start()
    for days in (1, 1, 30):
        await copy_after(site, days)
    assert (len(copies(site)), ann_at(site)) == (1, 3)
    result = await restore(site, "latest")
    assert (result.exit_code, "warning" in result.output) == (0, False)

    journal.error = errno.EIO
    with pytest.raises(StoreError, match="EIO"):
        ann_at(site)


async def test_a_denied_chain_is_an_error_until_a_copy_without_one_follows(site, journal):
    shard = await play(site, 3)
    await shard.stop()
    in_chain, journal.error = rfc3339(site.now_ms), errno.EACCES
    result = await restore(site, "latest")
    assert (result.exit_code, "_journal/ring/eu" in result.output) == (1, True)

    site.is_continuous = False
    site.start()
    await copy_after(site, 1)
    assert ann_at(site) == 4
    result = await restore(site, in_chain)
    assert (result.exit_code, "_journal/ring/eu" in result.output) == (1, True)


@pytest.mark.parametrize(("version", "warns"), [("0.6.0", False), ("0.7.0", True)])
async def test_a_restore_warns_if_an_older_copy_may_have_a_chain(site, journal, version, warns):
    site.is_continuous = False
    site.start()
    await copy_after(site, 1)
    path = site.bucket.folder / copies(site)[0].manifest_key
    manifest = json.loads(path.read_text()) | {"version": version}
    manifest.pop("starts_chain", None)
    path.write_text(json.dumps(manifest))
    journal.error = errno.EACCES
    result = await restore(site, "latest")
    assert (result.exit_code, "_journal/ring/eu" in result.output) == (0, warns)
