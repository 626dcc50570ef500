"""`tallyring approve` names the winners, and asks only a person about flagged ones."""

from tallyring import AsyncClient

from tests.integration.commands.test_operator_mistakes import in_terminal
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.final_cases_rig import payable
from tests.integration.fixtures.sharded_finals_rig import running_finals


async def test_only_a_flagged_winner_without_a_hash_needs_a_reply():
    async with running_finals(("eu",), 1) as finals:
        ring, command = finals.ring, ("approve", "xp", "previous:week")
        options = {"bands": [{"name": "winner", "top": 1}], "review": "manual"}
        await finals.define("xp", "eu", rule="sum", windows=[{"name": "week"}], **options)
        await finals.send("eu", "PUT", "/v1/profiles/eve", {"name": "Evelyn"})

        async def close_week(**scores):
            await finals.play("eu", "xp", scores)
            await finals.next_day(7)
            return (await finals.final("eu", "xp", "previous:week"))["certificate"]["hash"]

        await close_week(ann=50)
        assert (await in_terminal(ring, "n", *command))[0] == 0

        hash_ = await close_week(ann=50, eve=90_000)
        await Cli(ring["eu"]).says("disqualify", "xp", "previous:week", "ann")  # blocks nothing
        code, shown = await in_terminal(ring, "n", *command)
        assert "Continue?" in shown
        assert (code, len(await payable(finals, "eu", "xp"))) == (1, 1)
        assert "1 Evelyn (eve) 90000 winner NEW" in shown
        assert (await in_terminal(ring, "n", *command, "--hash", hash_))[0] == 0

        await close_week(ann=5_000)
        assert "JUMP" in await Cli(ring["eu"]).says(*command)

        await close_week(guest=40)
        await close_week(guest=40)  # neither new nor a jump
        await check_notices_after_a_merge(ring, command)

        await close_week(ann=50, eve=60)
        await finals.send("eu", "PUT", "/v1/bans/eve", {})
        assert "needs a revision" in await Cli(ring["eu"]).fails(*command)
        code, shown = await in_terminal(ring, "y", *command, "--as-is")
        assert (code, "BANNED" in shown, "Continue?" in shown) == (0, True, True)


async def check_notices_after_a_merge(ring, approve):
    """The guest, who has won the held week and not played since, signs in."""
    cli = Cli(ring["eu"])
    await cli.says("merge", "guest", "--into=user")
    code, shown = await in_terminal(ring, "n", *approve)
    assert (code, "1 guest 40 winner MERGED OUT" in shown) == (1, True)
    assert "merged out" in await cli.says("final", "xp", "previous:week")
    for command, notice in (
        (("ban", "user"), "merged into user; ban that ID too"),
        (("disqualify", "xp", "week", "guest"), "guest was merged into another member; disqualify"),
        (("erase", "guest", "--dry-run"), "guest was merged into another member; erase"),
    ):
        result = await cli.call(*command)
        assert (notice in result.stderr, "merged" in result.stdout) == (True, False)
    async with AsyncClient(ring["eu"].url, timeout_s=60) as game:
        page = await game.final_top("xp", "previous:week", merges=True)
        assert [row.merged for row in page] == ["out"]
        assert (await game.ban("user")).merged == "in"
        assert (await game.disqualify("xp", "week", "guest")).merged == "out"
        assert (await game.erase("user")).merged == "in"
    assert (await cli.answers("erase", "guest", "--wait=30"))["merged"] == "out"
