"""PATCH changes only the fields that it names."""

import asyncio

import pytest

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def test_other_fields_are_kept(api):
    rate = {"per_member": 5, "per_s": 60}
    before = (await api.define("xp", rule="sum", windows=[{"name": "week"}], rate=rate)).body
    expected = before["definition"]
    for patch, changes in (
        ({}, {}),
        ({"score": {"max": 900}}, {"score": {"min": -(2**27), "max": 900}}),
        ({"ties": "shared"}, {"ties": "shared"}),
        ({"rate": {"per_member": 7}}, {"rate": {"per_member": 7, "per_s": 60}}),
        ({"rate": None, "ties": None}, {"rate": None, "ties": "first"}),
    ):
        expected |= changes
        for query in ("?preview=true", ""):
            body = (await api.call("PATCH", f"/v1/boards/xp{query}", patch)).body
            assert (body["definition"], body["changed"]) == (expected, bool(changes))


async def test_simultaneous_patches_all_apply(api):
    await api.define("race", rule="sum")
    changes = {"ties": "last", "key_retention": "2h", "rate": {"per_member": 1, "per_s": 1}}
    await asyncio.gather(
        *(api.call("PATCH", "/v1/boards/race", {k: v}) for k, v in changes.items())
    )
    assert (await api.get("/v1/boards/race")).body["definition"].items() >= changes.items()


async def test_invalid_patches_change_nothing(api):
    await api.define("fixed", rule="sum")
    merge_patch = {"Content-Type": "application/merge-patch+json"}
    for board, patch, headers, code in (
        ("missing", {"rule": "sum"}, {}, "unknown_board"),
        ("fixed", {"tie": None}, {}, "malformed"),
        ("fixed", {"rule": None}, {}, "malformed"),
        ("fixed", {"rate": {"per_s": 5}}, {}, "malformed"),
        ("fixed", {"rule": "best"}, merge_patch, "board_conflict"),
        ("fixed", {"ties": "last"}, {"If-Match": '"0.9.eu"'}, "board_conflict"),
    ):
        assert (await api.call("PATCH", f"/v1/boards/{board}", patch, headers=headers)).code == code
    assert (await api.get("/v1/boards/fixed")).body["version"] == 1
