"""Fixtures of the compatibility tests."""

from pathlib import Path

import pytest

from tests.compatibility.agent_process import ROOT, export_release
from tests.releases import PREVIOUS_COMMIT


@pytest.fixture(scope="session")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The source tree of the previous release."""
    return export_release(PREVIOUS_COMMIT, tmp_path_factory.mktemp("previous"))


@pytest.fixture(scope="session")
def trees(previous: Path) -> dict[str, Path]:
    """Both source trees, by names that keep test IDs the same from one release to the next."""
    return {"previous": previous, "current": ROOT}
