"""An agent that has only `backup.to` never serves empty totals instead of its backup."""

import shutil

import pytest

from cluster.local_ring.ring import RingError
from tests.integration.backups.test_restores import add, show, site_of


async def test_a_lone_agent_restores_by_default_after_losing_its_disk(tmp_path):
    async with site_of(("eu",), 1, tmp_path, "2s") as site:
        ring, eu = site.ring, site.ring["eu"]
        assert "restore" not in eu.settings["backup"]
        await add(site.session, eu, "ann", 500)
        await site.next_backup("eu")
        ring.kill("eu")
        shutil.rmtree(eu.data_dir)
        unmounted = site.store.rename(tmp_path / "elsewhere")
        with pytest.raises(RingError, match="must look for a backup"):
            await ring.start("eu")
        unmounted.rename(site.store)
        await ring.start("eu")
        assert "started_from_backup" in eu.log.read_text()
        await show(site.session, ring, {"ann": 500})
