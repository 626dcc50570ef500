"""The rounds and figures of `bench overload`."""

import signal
import sys
from dataclasses import replace

import pytest

from bench.load import LoadError
from bench.overload import Round, round_figures, run_round
from bench.overload_client import Call, Plan

PLAN = Plan("", "board", "warm-up", 10, concurrency=1, warm_up_s=0, seconds=2, arrivals=20)


async def test_client_that_never_ends_is_killed(tmp_path, monkeypatch):
    monkeypatch.setattr("bench.overload.GRACE_S", 0)
    command = sys.executable, "-c", "import signal; signal.pause()"
    measured = await run_round(command, replace(PLAN, seconds=0.1), tmp_path)
    assert measured.status == -signal.SIGKILL


def test_figures_of_a_round_with_failed_and_unfinished_calls():
    calls = [Call(0, 0, 1, ""), Call(1, 2, 4, ""), Call(1, 2, 9, "Unreachable")]
    offered = Round(PLAN, calls, -signal.SIGKILL)
    figures = {each.name: each for each in round_figures("x", offered, capacity=2, stored=5)}
    assert {name: figure.middle for name, figure in figures.items()} == {
        "x: successful calls": 0.5,
        "x: share of the calls that fit": 25,
        "x: failed calls that were stored": 3,
        "x: median wait of a successful call": 2,
        "x: longest call": 7,
    }
    assert figures["x: longest call"].aim is None, "an unfinished call may be longer"
    with pytest.raises(LoadError):
        list(round_figures("x", offered, capacity=2, stored=1))
