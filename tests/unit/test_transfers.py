"""The slots of transfers are frozen: a change would make a repeated merge count twice."""

from agent.boards.definition import Definition, check
from agent.boards.rules.history import Basis, Source, since_suffix
from agent.boards.rules.merge import credited, debited
from agent.crdt import group, max_register, merge_record, tier
from agent.crdt.adjustment import Action, Adjustment, MovedRecord, adjustment_in
from agent.crdt.slot import Kind, slot_of_key, slot_of_replica
from agent.crdt.transfer import (
    INCLUDED_SLOTS,
    PAST_ROW_SLOT,
    TOTAL_SLOT,
    flags_of,
    sliding_slot,
    target_slot,
)
from agent.limits import TIME_MS_MIN

GUESTS = {
    "sum": {
        slot_of_replica(Kind.UP, 7): (10, 5, b""),
        slot_of_key(Kind.COMPENSATION, b"key", 7): (3, 0, b""),
        b"O": Adjustment(Action.IMPORTED, 9_000, 500, 500, 4).pack(),
    },
    "best": {b"M": max_register.of(61, 5)},
}


def transfers(name):
    rule = check(Definition(rule=name)).scoring
    guest = debited(rule, GUESTS[name])
    cells = guest | credited(rule, b"space", b"guest", guest, {})
    return {slot.hex(): value[:2] for slot, value in cells.items() if flags_of(slot)}


def test_slots_are_frozen():
    assert transfers("sum") == {
        "2d0000000000000000013e3f35174a7e290d": (10, 5),
        "2b000000000000000001d804a830f7f036ab": (3, 0),
        "2d0000000000000000059442081f110062a7": (500, 4),
        "2b0000000000000000020da5f855d5815ada": (10, 5),
        "2d000000000000000002ce2b979f914f5482": (3, 0),
        "2b0000000000000000063ccbaa9065162c88": (500, 4),
        "2b000000000000000005af9c66c0599aef41": (0, 0),
        "2d000000000000000006497457b2eaf7e5a0": (0, 0),
    }
    assert transfers("best") == {
        "6d0000000000000000015fd659f073b9b8e6": (61, -5),
        "6d000000000000000002508e8722b0ff3ac0": (61, -5),
    }
    assert target_slot(b"space", b"user").hex() == "6d000000000000000008be31a52cf81d1edd"


def test_the_cells_of_a_sign_in_are_frozen():
    assert sliding_slot(b"M") == b"lM"
    assert group.released_seat(None) == group.released_seat(group.seat(b"a/1-1", 5)) == (1, 1, b"")
    assert tier.inherited(None, 1_000, b"..12345678", "gold") == (999, 0, b"12345678\2gold")
    guest = debited(check(Definition(rule="best")).scoring, GUESTS["best"])
    removal = adjustment_in(guest[b"P"])
    assert removal.key == b"\xff800000000000003d7ffffffffffffffb"
    assert removal.moved_record == MovedRecord(0, b"", (61, -5))


def test_the_records_of_history_and_totals_are_frozen():
    past_sum = b"+" + bytes(32)
    cells = {past_sum: (480, 5, b""), b"O": Adjustment(Action.IMPORTED, 9, 500, 20, 4).pack()}
    guest = debited(check(Definition(rule="sum")).scoring, cells)
    assert adjustment_in(guest[b"O"]).key == b"\xff:t480"
    assert guest[TOTAL_SLOT] == (0, 0, b"t" + (1).to_bytes(8))
    assert {
        slot.hex(): value[::2] for slot, value in guest.items() if flags_of(slot) and value[0]
    } == {
        "2d00000000000000000107f13d497ecade83": (480, b"h"),
        "2b000000000000000005fb99f9ebbdbed12b": (480, b"h"),
        "2d000000000000000005673162d92f00c031": (480, b""),
        "2d0000000000000000059442081f110062a7": (20, b""),
    }
    assert INCLUDED_SLOTS[Kind.DOWN].hex() == "2d0000000000000000045633714aae046a6c"
    assert PAST_ROW_SLOT.hex() == "6d00000000000000000072589d2f6247d61b"
    assert [Basis(source).suffix for source in Source] == [b":e", b":t", b":c"]
    assert (since_suffix(TIME_MS_MIN), since_suffix(5)) == (b":s", b":s5")


def test_merge_records_are_frozen_and_link_no_guests():
    record = merge_record.merged_into(b"guest", b"user", "xp")
    assert {slot.hex(): value for slot, value in (record | merge_record.RECEIVED).items()} == {
        "6d00000000000000000873f56dc1fd90fe0a": (1, 0, b"xp"),
        "6d000000000000000002ca6419df610f4379": (1, 0, b""),
    }
    assert merge_record.merged_into(b"second", b"user", "xp").keys() != record.keys()
