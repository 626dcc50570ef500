"""Version 0.7 never gets to change a board whose single season has a moved end."""

from agent.boards.definition import to_body
from agent.replica.features import MOVED_ENDS
from tests.compatibility.agent_process import export_release, run_in
from tests.unit.test_score_formats import defined

SEASON = {"name": "season:s1", "start": "2027-01-01T00:00:00Z", "end": "2027-03-01T00:00:00Z"}
SCRIPT = """
import json
from agent.boards.definition import from_body
from agent.replica.features import FEATURES
print(json.dumps([*FEATURES]))
print(json.dumps([from_body(bytes.fromhex(body)).readable for body in {bodies}]))
"""


def test_release_reads_only_the_moved_ends_that_it_would_keep(tmp_path):
    cases = (SEASON, {}), (SEASON | {"every": "7d"}, {"season:s1": 1}), (SEASON, {"season:s1": 1})
    bodies = [to_body(defined(windows=[window]), {}, {}, ends).hex() for window, ends in cases]
    features, readable = run_in(export_release("c8f97a8e", tmp_path), SCRIPT.format(bodies=bodies))
    assert MOVED_ENDS not in features
    assert readable == [True, True, False]
