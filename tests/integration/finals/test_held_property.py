"""Without an override, the first listed version gives no band to a member removed in time.

Each seed plays moderation commands in two regions, with partitions, beyond the review and `keep`.
"""

from functools import partial
from random import Random

import pytest

from tests.integration.finals.test_held_payments import enter_results, review_field
from tests.integration.finals.test_review import approve
from tests.integration.finals.test_revisions import REGIONS, finals  # noqa: F401
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.regions_rig import at
from tests.waiting import eventually

# ruff: noqa: F811 -- the fixture is imported
pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]
BANDS = [{"name": "winner", "top": 1}, {"name": "podium", "top_percent": 40}]
ACTS = (
    *("ban", "board ban", "temporary ban", "disqualify", "retract", "discount"),
    *("correct", "remove", "erase", "undo", "revise", "reset"),
)


class Contest:
    """One board. `removed` has, by member, the paths of the commands that are in force."""

    def __init__(self, finals, seed):
        self.finals, self.random, self.board = finals, Random(seed), f"seed{seed}"
        self.scores = {f"{self.board}-{place}": 900 - place for place in range(6)}
        self.removed = {member: set() for member in self.scores}
        self.first_act, self.day, self.log = ACTS[seed % len(ACTS)], finals.today, []

    async def start(self):
        if self.first_act in ("discount", "correct", "remove"):  # these need a plain sum
            await self.finals.board(self.board, bands=BANDS, review="12h")
            await self.finals.play("eu", self.board, self.scores)
        else:
            await enter_results(self.finals, self.board, self.scores, bands=BANDS)

    async def moderate(self):
        act = self.random.choice(ACTS) if self.log else self.first_act
        member, region = self.random.choice([*self.scores][:3]), self.random.choice(REGIONS)
        board = f"/v1/boards/{self.board}"
        window, until = f"{board}/windows/{self.day}", at(days=self.finals.days + 30)
        bans = sorted(path for path in self.removed[member] if path.endswith(member))
        method, path, body = {
            "ban": ("PUT", f"/v1/bans/{member}", {}),
            "board ban": ("PUT", f"{board}/bans/{member}", {}),
            "temporary ban": ("PUT", f"{board}/bans/{member}", {"until": until}),
            "disqualify": ("PUT", f"{window}/disqualifications/{member}", {}),
            "retract": ("DELETE", f"{board}/results/{member}/match", None),
            "discount": (
                "POST",
                "/v1/ring/discount",
                {"board": self.board, "member": member, "agent": "eu"},
            ),
            "correct": (
                "PUT",
                f"{board}/entries/{member}?window={self.day}",
                {"score": 0, "reason": "bot"},
            ),
            "remove": ("DELETE", f"{board}/entries/{member}?window={self.day}&reason=bot", None),
            "erase": ("DELETE", f"/v1/members/{member}", None),
            "undo": ("DELETE", bans[0] if bans else f"/v1/bans/{member}", None),
            "revise": ("POST", f"{window}/certify", {"revise": True}),
            "reset": ("POST", f"{board}/reset", None),
        }[act]
        status, response = await self.finals.ask(region, method, path, body)
        if not self.log:
            expected = "window_closed" if act in ("correct", "remove") else None
            assert response.get("code") == expected, (act, response)
        self.log.append((act, member, region, status))
        if status == 200 and act in ACTS[:8]:
            self.removed[member].add(path)
        elif status == 200 and act == "undo" and response["changed"]:
            self.removed[member].discard(path)

    @property
    def was_reset(self):
        return any(act == "reset" for act, *_ in self.log)

    async def is_finished(self):
        """Follow the advice of the review. Returns whether nothing more can be done."""
        blockers = await review_field(self.finals, "eu", self.board, "blocked_by")
        if blockers and not self.was_reset and self.random.random() < 0.5:
            await approve(self.finals, self.random.choice(REGIONS), self.board, self.day)
        if blockers == ["needs_revision"]:
            await self.finals.certify("eu", self.board, self.day, revise=True)
        return blockers in ([], ["unrevisable"])

    async def listed(self, region):
        feed = await self.finals.send(region, "GET", f"/v1/finals?board={self.board}")
        return [item["version"] for item in feed["finals"]]

    async def check(self, region):
        if self.was_reset and not await self.listed(region):
            return  # it cannot be revised
        await eventually(partial(self.listed, region))
        query = f"generation=0&version={min(await self.listed(region))}"
        rows = (await self.finals.final(region, self.board, self.day, query))["entries"]
        paid = [row["member"] for row in rows if row["band"]]
        assert paid
        assert not any(map(self.removed.get, paid)), (self.board, self.log)


@pytest.mark.parametrize(("first_seed", "days"), [(0, 1), (12, 4), (24, 1), (36, 4)])
async def test_first_listed_version_pays_no_removed_member(finals, first_seed, days):
    contests = [Contest(finals, first_seed + each) for each in range(len(ACTS))]
    for contest in contests:
        await contest.start()
    await settled(finals.ring)
    day = await finals.next_day()
    for contest in contests:
        for region in REGIONS:
            await finals.final(region, contest.board, day)
        for _ in range(contest.random.randrange(3)):
            await contest.moderate()
    async with finals.parted("us"):
        for contest in contests:
            for _ in range(contest.random.randint(1, 2)):
                await contest.moderate()
        await finals.next_day(days)

        async def has_seen_the_deadline(region):
            windows = (await finals.send(region, "GET", "/v1/finals/review"))["windows"]
            return all(each["waits_for"] or each["blocked_by"] for each in windows)

        for region in REGIONS:
            await eventually(partial(has_seen_the_deadline, region))
    for contest in contests:
        await eventually(contest.is_finished, poll_s=0.05)
        for region in REGIONS:
            await contest.check(region)
