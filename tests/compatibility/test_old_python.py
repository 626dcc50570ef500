"""The imports that any release documented, and the pickles that its client made, still work."""

import pickle
from importlib import import_module

import pytest
import tallyring

from tests.compatibility.agent_process import RELEASES, export_release, run_in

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


@pytest.mark.parametrize(
    "release", sorted({path.name for path in RELEASES.iterdir()} - {"89f2fb8"})
)
def test_pickled_classes_are_found(release, tmp_path):
    """The first release had no client."""
    (pickles,) = run_in(export_release(release, tmp_path, ["client"]), PICKLE)
    assert {"Written", "Entry", "NotRanked"} <= pickles.keys()
    for name, pickled in pickles.items():
        kind = pickle.loads(bytes.fromhex(pickled))  # noqa: S301
        assert kind.__name__ == name
        assert kind is getattr(tallyring, name, kind)


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("redis", "AsyncReader"),
        ("redis", "Reader"),
        ("redirect", "redirected"),  # released pytest fixtures import it
        # The README of 0.1.0 lists these.
        ("delivery", "BATCH"),
        ("delivery", "TALLY_S"),
        ("outbox", "ENTRIES_MAX"),
        ("regions", "BACKOFF_MAX_S"),
        ("tally", "NAMES_MAX"),
        ("transport", "ANSWER_S"),
    ],
)
def test_documented_name_is_importable(module, name):
    imported = import_module(f"tallyring.{module}")
    assert getattr(tallyring, module) is imported
    assert hasattr(imported, name)
