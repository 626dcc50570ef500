"""The example of agent/crdt/README.md."""

import pytest

from agent.crdt import counter
from tests.unit.documents import fences, page


def test_the_example_prints_what_it_says(capsys):
    (example,) = fences(page("agent/crdt/README.md"))
    exec(example.body, {})  # noqa: S102
    assert capsys.readouterr().out == example.body.rpartition("# ")[2] == "6 90\n"


def test_a_negative_amount_names_the_slot_for_decrements():
    with pytest.raises(ValueError, match=r"^amount: .* add 2 to .*Kind\.DOWN"):
        counter.add(None, -2, 0)
