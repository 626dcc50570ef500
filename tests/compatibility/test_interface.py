"""No released route, field, command, flag, setting, metric or Python signature is removed."""

import pytest

from tests.compatibility import history, interface
from tests.compatibility.agent_process import INTERFACE, ROOT, Agent


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    with Agent(tmp_path_factory.mktemp("interface"), "eu", history.TUESDAY) as agent:
        agent.start()
        return {
            *interface.source_tree(ROOT),
            *interface.http_api(agent.api.get("/openapi.json")),
            *interface.metrics(agent.metrics()),
        }


def test_nothing_is_removed(current):
    released = set(INTERFACE.read_text().splitlines())
    removed = sorted(released - current)
    assert not removed, "\n".join(removed)
