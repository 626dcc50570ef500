"""A valid correction is valid in every thread, also while a process decodes its first one."""

import subprocess
import sys

# Pauses a first check at each of its lines. At each pause, a fork plays the other thread: it sees
# the unfinished state, and cannot finish any initialization for the pauses that follow.
SCRIPT = """
import os
import sys

from agent.boards.possible import is_possible
from agent.crdt.adjustment import ADJUSTMENT_SLOT, Action, Adjustment
from agent.crdt.cell import Row
from agent.crdt.space import NO_SHAPE, Space, encode_space

correction = Adjustment(Action.SET, 1_000, 50, 47, 1_000, baseline=((9, 3, 0),))
space = encode_space(Space("b", 0, NO_SHAPE, "all"))
row = Row(space, b"ada", ADJUSTMENT_SLOT, *correction.pack(), 9, 1)


def pause(frame, event, argument):
    if (child := os.fork()) == 0:
        print("valid" if is_possible(row) else "quarantined", flush=True)
        os._exit(0)
    os.waitpid(child, 0)
    return pause


sys.settrace(pause)
is_possible(row)
sys.settrace(None)
"""


def test_a_correction_is_not_quarantined_while_another_thread_decodes_the_first_one():
    output = subprocess.check_output([sys.executable, "-c", SCRIPT], text=True, timeout=60)
    assert set(output.split()) == {"valid"}
