"""An agent of the previous release never takes part in a ring that has a family."""

from contextlib import ExitStack

import pytest

from cluster.commands.common.terminal import CommandError
from tests.compatibility.agent_process import ROOT, Agent, wait_for
from tests.compatibility.history import MONDAY

FAMILY = "/v1/boards/track.*"


def refusals(agent):
    lines = agent.metrics().splitlines()
    return sum(float(each.split()[-1]) for each in lines if 'reason="wire_version"' in each)


@pytest.mark.timeout(300)
def test_family_waits_for_the_upgrade_and_then_excludes_the_previous_release(previous, tmp_path):
    with ExitStack() as stack:
        eu = stack.enter_context(Agent(tmp_path, "eu", MONDAY))
        us, ap = (
            stack.enter_context(Agent(tmp_path, name, MONDAY, previous, seeds=[eu.api.url]))
            for name in ("us", "ap")
        )
        eu.start()
        us.start()
        wait_for(lambda: len(eu.api.get("/v1/ring")["members"]), 2)
        with pytest.raises(CommandError, match="feature_unsupported"):
            eu.api.send("PUT", FAMILY, {"rule": "best"})
        us.stop()
        us.tree = ROOT
        us.start()
        wait_for(lambda: eu.api.send("PUT", FAMILY, {"rule": "best"})["board"], "track.*")
        eu.write("track.a", {"member": "ann", "score": 2})

        ap.start()
        wait_for(lambda: refusals(eu) + refusals(us) > 0)
        assert ap.fetch("/v1/boards/track.a/entries")[0] == 404
        ap.stop()
        ap.tree = ROOT
        ap.start()
        wait_for(lambda: ap.scores("track.a"), {"ann": 2})
