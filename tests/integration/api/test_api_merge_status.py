"""The routes that report merges to a moderator."""

from agent.store.manual_clock import ManualClock
from tests.integration.api.test_api_merges import START_MS, merge, play, send
from tests.integration.fixtures.api_rig import running_api


async def test_amounts_of_any_sign_are_evidence_but_not_for_an_item(tmp_path):
    async with running_api(tmp_path, clock=ManualClock(START_MS)) as api:
        await api.define("xp", rule="sum")
        await api.define("clips", rule="sum", members="items")
        for guest, user, amount in (("guest-1", "ann", 5), ("guest-2", "bob", -5)):
            await play(api, "xp", guest, add=amount)
            assert (await send(api, "PUT", f"bans/{user}", reason="a bot"))["merged"] is None
            await merge(api, guest=guest, into=user)
            for member, status in ((guest, "out"), (user, "in")):
                assert (await send(api, "PUT", f"bans/{member}"))["merged"] == status
        for path in ("bans/ann", "windows/all/disqualifications/ann"):
            assert "merged" not in await send(api, "PUT", f"boards/clips/{path}")
        export = await api.call("GET", "/v1/boards/xp/windows/all/final?format=jsonl&merges=true")
        assert (export.status, export.body["code"]) == (400, "malformed")
