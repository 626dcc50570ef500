"""The commands of the guide on merges, with real processes."""

import json
import re
import shlex

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.unit.documents import fences, page
from tests.unit.shown_output import assert_shown
from tests.waiting import eventually


async def test_the_guide_leaves_one_row_that_survives_a_kill():
    async def rows():
        response = await cli.call("top", "xp", "--window=all", "--json")
        entries = json.loads(response.stdout)["entries"] if response.exit_code == 0 else []
        return {row["member"]: row["score"] for row in entries}

    async with LocalRing(("eu",), settings={"ring": {"shards": 2}}) as ring:
        cli = Cli(ring["eu"])
        script, shown, *_recipes = fences(page("docs/guides/merge-accounts.md"))
        outputs = [await cli.says(*shlex.split(line)[1:]) for line in script.body.splitlines()]
        preview, merged = (re.sub(r"week:\d+-W\d+", "week:2026-W49", each) for each in outputs[-2:])
        assert_shown(shown.body + "Nothing was changed.", preview)
        assert_shown(shown.body, merged)
        await eventually(rows, equals={"ann": 30})
        await cli.says("merge", "ann", "--into=bob", "--board=xp")  # to the other shard
        ring.kill("eu")
        await ring.start("eu")
        await eventually(rows, equals={"bob": 30})
        assert not (await cli.answers("merge", "guest-17", "--into=ann"))["changed"]
        assert "already_merged" in await cli.fails("merge", "guest-17", "--into=bob")
