"""The ring's clock gives a time, and says whether peers confirm it."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from agent.scheduling.ring_clock import RingClock

DAY = 86_400_000
MINUTE = 60_000
SETTLE = 10 * MINUTE
TWO = ("b", "c")


@dataclass
class Machine:
    """A machine's two clocks. `true_ms` is the right time."""

    true_ms: int = 1_800_000_000_000
    ahead_ms: int = 0
    monotonic_ms: int = 5_000
    clock: RingClock = field(init=False)

    def __post_init__(self) -> None:
        self.clock = RingClock(
            lambda: self.true_ms + self.ahead_ms, lambda: self.monotonic_ms, SETTLE
        )

    def goes_on(self, ms: int, *, suspended: bool = False) -> None:
        """Time passes."""
        self.true_ms += ms
        self.monotonic_ms += 0 if suspended else ms

    def hears(self, others: tuple[str, ...] = TWO, **ahead_ms: int) -> None:
        """Peers tell their clocks, each so far ahead of the right time; a call takes 40 ms."""
        for name, its_ms in ahead_ms.items():
            self.clock.hear(name, self.true_ms + its_ms - 20, 40, others)


@pytest.mark.parametrize(
    ("others", "heard", "confirmed"),
    [
        ("bc", {}, False),  # nobody was asked yet
        ("bc", {"b": 0}, True),  # two of three
        ("bc", {"b": DAY}, False),
        ("bc", {"b": DAY, "c": 0}, True),
        ("bc", {"b": DAY, "c": DAY}, False),
        ("bc", {"b": -DAY, "c": DAY}, False),
        ("bc", {"b": MINUTE, "c": DAY}, True),
        ("bcd", {"b": 0}, False),  # half of four
        ("bcd", {"b": 0, "c": 0}, True),
        ("bcde", {"b": 0, "c": DAY, "d": DAY}, False),
        ("bcde", {"b": 0, "c": 0, "d": DAY, "e": DAY}, True),
    ],
)
def test_more_than_half_of_the_clocks_confirm_a_time(
    others: str, heard: dict[str, int], *, confirmed: bool
) -> None:
    machine = Machine()
    machine.goes_on(10 * SETTLE)  # which is worth nothing where others can be asked
    machine.hears(tuple(others), **heard)
    assert machine.clock.confirmed_ms(others) == (machine.true_ms if confirmed else None)


@pytest.mark.parametrize("others", ["", "b"])
def test_alone_or_with_one_other_a_clock_is_confirmed_after_some_time(others: str) -> None:
    machine = Machine()
    if others:
        machine.hears(("b",), b=0)
    assert machine.clock.confirmed_ms(others) is None
    machine.goes_on(SETTLE - 1)
    assert machine.clock.confirmed_ms(others) is None
    machine.goes_on(1)
    assert machine.clock.confirmed_ms(others) == machine.true_ms
    machine.ahead_ms = 2 * MINUTE
    assert machine.clock.confirmed_ms(others) is None, "it jumped"
    machine.goes_on(SETTLE)
    assert machine.clock.confirmed_ms(others) == machine.true_ms + 2 * MINUTE


def test_of_two_clocks_that_differ_none_is_confirmed() -> None:
    machine = Machine()
    machine.hears(("b",), b=DAY)
    machine.goes_on(10 * SETTLE)
    assert machine.clock.confirmed_ms("b") is None
    assert (machine.clock.off_ms, machine.clock.differs_ms("b")) == (0, DAY)
    assert machine.clock.now_ms() == machine.true_ms, "nobody can tell which is wrong"
    assert machine.clock.confirmed_ms("") is not None, "the other one was removed"


@pytest.mark.parametrize("off_ms", [2 * DAY, -3 * DAY])
def test_a_clock_that_is_off_goes_by_the_others_until_it_is_set(off_ms: int) -> None:
    machine = Machine(ahead_ms=off_ms)
    assert machine.clock.now_ms() == machine.true_ms + off_ms, "nobody was heard yet"
    machine.hears(b=0, c=0)
    assert machine.clock.now_ms() == machine.true_ms
    assert machine.clock.off_ms == off_ms
    assert machine.clock.confirmed_ms(TWO) is None
    machine.goes_on(DAY)  # the others can't be reached any more
    assert machine.clock.now_ms() == machine.true_ms
    machine.ahead_ms = 0
    assert machine.clock.now_ms() == machine.true_ms
    assert machine.clock.off_ms == 0
    assert machine.clock.confirmed_ms(TWO) is None
    machine.hears(b=0)
    assert machine.clock.confirmed_ms(TWO) == machine.true_ms


def test_a_jump_undoes_a_confirmation_and_small_steps_do_not() -> None:
    machine = Machine()
    machine.hears(b=0, c=0)
    machine.ahead_ms = MINUTE // 2
    assert machine.clock.confirmed_ms(TWO) is not None
    machine.goes_on(8 * 3_600_000, suspended=True)
    assert machine.clock.confirmed_ms(TWO) is None
    machine.hears(b=0)
    assert machine.clock.confirmed_ms(TWO) is not None


def test_a_paused_machine_learns_from_the_next_exchange_that_it_is_behind() -> None:
    machine = Machine()
    machine.hears(b=0, c=0)
    machine.true_ms += DAY  # its two clocks stood still
    machine.ahead_ms -= DAY
    machine.hears(b=0, c=0)
    assert machine.clock.confirmed_ms(TWO) is None
    assert machine.clock.now_ms() == machine.true_ms


def test_who_is_no_member_any_more_is_forgotten() -> None:
    machine = Machine()
    machine.hears(("b", "http://b"), **{"http://b": DAY, "b": 0})
    machine.hears(TWO, c=0)
    assert machine.clock.confirmed_ms(TWO) is not None
    assert machine.clock.now_ms() == machine.true_ms
