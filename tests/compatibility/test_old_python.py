"""The pickles that the previous release's client made still load."""

import pickle

import tallyring

from tests.compatibility.agent_process import run_in

# A pickle names the class of each result and error by its module.
PICKLE = """
import json, pickle, tallyring

def with_subclasses(kind):
    return [kind, *(each for child in kind.__subclasses__() for each in with_subclasses(child))]

exported = [getattr(tallyring, name) for name in tallyring.__all__]
kinds = [each for each in exported if isinstance(each, type)]
kinds += with_subclasses(tallyring.TallyringError)
print(json.dumps({kind.__name__: pickle.dumps(kind).hex() for kind in kinds}))
"""


def test_pickled_classes_are_found(previous):
    (pickles,) = run_in(previous, PICKLE)
    assert {"Written", "Entry", "NotRanked"} <= pickles.keys()
    for name, pickled in pickles.items():
        kind = pickle.loads(bytes.fromhex(pickled))  # noqa: S301
        assert kind.__name__ == name
        assert kind is getattr(tallyring, name, kind)
