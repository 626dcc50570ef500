"""An agent that does not know unlike cells keeps them, and applies them once it is upgraded."""

from tests.compatibility.agent_process import wait_for
from tests.compatibility.finals_history import MONDAY, TUESDAY, noon
from tests.compatibility.test_rolling_upgrade import released_ring, upgrade


def test_an_unlike_reaches_the_sliding_window_of_an_older_agent(tmp_path):
    with released_ring(tmp_path, "658ff327", 1) as (eu, us):
        upgrade(eu, MONDAY)
        windows = [{"name": name} for name in ("all", "day", "last:7d")]
        eu.api.send("PUT", "/v1/boards/likes", {"rule": "distinct", "windows": windows})
        eu.write("likes", *({"member": "clip", "actor": name} for name in ("ann", "bob", "cy")))
        for agent in (eu, us):
            agent.set_clock(noon(TUESDAY))
        eu.write("likes", {"member": "clip", "actor": "ann", "present": False})
        for agent in (eu, us):
            wait_for(lambda agent=agent: agent.scores("likes", "all"), {"clip": 2})
            wait_for(lambda agent=agent: agent.scores("likes", "day"), {})
        eu.stop()
        upgrade(us, TUESDAY)
        wait_for(lambda: us.scores("likes", "last:7d"), {"clip": 2})
