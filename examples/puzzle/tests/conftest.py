import os

# The application reads these when it is imported. No test uses this address.
os.environ.update(REGIONS="http://127.0.0.1:1", SECRET_KEY="test")

from datetime import UTC, datetime

import app
import pytest
import scores


@pytest.fixture(autouse=True)
def ring(tallyring_ring, monkeypatch, tmp_path):
    """Give each test its own ring and database, at noon on a fixed date."""
    tallyring_ring.set_time(datetime(2060, 3, 10, 12, tzinfo=UTC))
    tallyring_ring.attach(scores.game)
    monkeypatch.setattr(app, "time", tallyring_ring.clock)
    monkeypatch.chdir(tmp_path)
    scores.create_boards()
    tallyring_ring.converge()
    return tallyring_ring
