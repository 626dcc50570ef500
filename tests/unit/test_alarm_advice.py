"""Every alarm has a test that follows its advice, and such a test fails if the advice is wrong."""

import pytest

from tests import tiers
from tests.alarms import Alarms, following_advice, untested_alarms

RAISED = Alarms({"tls"}, ["the certificate has expired; replace it"])


def test_every_alarm_has_a_test_that_follows_its_advice():
    assert untested_alarms() == []


def test_a_test_that_ci_omits_does_not_count(monkeypatch):
    monkeypatch.setitem(tiers.LONG, "integration/retention/test_key_limit.py", [])
    assert {"keys_full", "keys_high"} <= set(untested_alarms())


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("advice", "afterwards"),
    [("renew it", Alarms(set(), [])), ("replace it", RAISED), ("replace it", None)],
    ids=["other advice", "still raised", "agent is down"],
)
async def test_it_fails_unless_the_quoted_advice_clears_the_alarm(advice, afterwards):
    states = [RAISED]

    async def follow():
        async with following_advice(*RAISED.names, advice, lambda: states[-1]):
            states.append(afterwards)

    with pytest.raises(TimeoutError):
        await follow()
