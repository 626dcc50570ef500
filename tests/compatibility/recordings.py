"""A fixture that gives a test each release's recording, and one that today's code has just made."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compatibility.agent_process import RELEASES, ROOT


def recordings(name: str, record: Callable[[Path, Path], None]):
    """The case `current` shows that the recorder is ready for the next release."""
    releases = sorted(path.parent.name for path in RELEASES.glob(f"*/{name}"))

    @pytest.fixture(scope="module", params=[*releases, "current"])
    def recording(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
        if request.param != "current":
            return RELEASES / request.param / name
        record(ROOT, release := tmp_path_factory.mktemp("current"))
        return release / name

    return recording
