"""Agendas, rotations and change logs lose no item."""

import pytest

from agent.scheduling.agenda import Agenda, ChangeLog, Rotation


def test_agenda_keeps_items_that_fail_or_change_during_their_turn():
    agenda = Agenda()
    agenda.wake("abca")
    with agenda.taking(2) as items:
        agenda.wake("a")
    assert items == ["a", "b"]
    with pytest.raises(TimeoutError), agenda.taking(1):
        raise TimeoutError
    with agenda.taking() as items:
        assert items == ["a", "c"]
    assert not agenda


def test_rotation_visits_every_item_once_per_round():
    items = [*"abcde"]
    rotation = Rotation(lambda: items)
    first = rotation.next(3)
    items.append("f")
    assert sorted(first + rotation.next(3)) == [*"abcde"]
    assert sorted(rotation.next(10)) == items


def test_change_log_lists_each_later_change_once():
    log = ChangeLog()
    log.add("abc")
    revision = log.revision
    assert log.since(revision) == []
    log.add("dad")
    assert log.since(revision) == ["a", "d"]
    assert log.since(None) is log.since(ChangeLog().revision) is None
