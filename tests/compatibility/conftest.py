"""Fixtures of the compatibility tests."""

import pytest

from tests.compatibility.agent_process import RELEASES, export_release


@pytest.fixture(scope="session")
def releases(tmp_path_factory):
    """The source tree of every recorded release, by commit."""
    folder = tmp_path_factory.mktemp("releases")
    return {path.name: export_release(path.name, folder) for path in sorted(RELEASES.iterdir())}
