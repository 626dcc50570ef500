"""A timed review pays no member who was removed before its deadline, and always ends.

Each seed plays moderation commands in two regions, with partitions, beyond the review and `keep`.
A stream of bans runs until every window is released.
"""

import asyncio
import time
from functools import partial
from itertools import count
from random import Random

import pytest

from tests.integration.finals.test_held_payments import enter_results, review_field
from tests.integration.finals.test_revisions import REGIONS
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.regions_rig import at
from tests.waiting import eventually

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]
BANDS = [{"name": "winner", "top": 1}, {"name": "podium", "top_percent": 90}]
MEMBERS = 130  # of whom 117 win
SUSPECTS = (0, 1, 110, 111)  # also beyond the first page
RELEASE_BANS_MAX = 1_000  # on a contest's board, after the partition has healed
ACTS = (
    *("ban", "board ban", "temporary ban", "short ban", "disqualify", "retract"),
    *("discount", "correct", "remove", "erase", "undo", "revise", "reset"),
)


class Contest:
    """One board. `removed` has, by member, the paths of the commands that are in force."""

    def __init__(self, finals, seed):
        self.finals, self.random, self.board = finals, Random(seed), f"seed{seed}"
        self.scores = {f"{self.board}-{place}": 900 - place for place in range(MEMBERS)}
        self.removed = {member: set() for member in self.scores}
        self.first_act, self.day, self.log = ACTS[seed % len(ACTS)], finals.today, []
        # The stream leaves other contests' winners alone, so that it hides no act that was missed.
        self.targets = [*self.scores][2:100] if seed % 3 == 0 else []

    async def start(self):
        if self.first_act in ("discount", "correct", "remove"):  # these need a plain sum
            await self.finals.board(self.board, bands=BANDS, review="12h")
            await self.finals.play("eu", self.board, self.scores)
        else:
            await enter_results(self.finals, self.board, self.scores, bands=BANDS)

    async def moderate(self):
        act = self.random.choice(ACTS) if self.log else self.first_act
        member, region = f"{self.board}-{self.random.choice(SUSPECTS)}", self.random.choice(REGIONS)
        board = f"/v1/boards/{self.board}"
        window, until = f"{board}/windows/{self.day}", at(days=self.finals.days + 30)
        soon = at(days=self.finals.days, hours=13)
        bans = sorted(path for path in self.removed[member] if path.endswith(member))
        method, path, body = {
            "ban": ("PUT", f"/v1/bans/{member}", {}),
            "board ban": ("PUT", f"{board}/bans/{member}", {}),
            "temporary ban": ("PUT", f"{board}/bans/{member}", {"until": until}),
            "short ban": ("PUT", f"{board}/bans/{member}", {"until": soon}),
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
            assert response.get("code") is None, (act, response)
        self.log.append((act, member, region, status))
        if status == 200 and act in ACTS[:9]:
            self.removed[member].add(path)
        elif status == 200 and act == "undo" and response["changed"]:
            self.removed[member].discard(path)

    @property
    def was_reset(self):
        return any(act == "reset" for act, *_ in self.log)

    async def is_finished(self):
        """Whether it is released, or needs a person because it was reset."""
        blockers = await review_field(self.finals, "eu", self.board, "blocked_by")
        return not any(await review_field(self.finals, "eu", self.board, "held")) or (
            self.was_reset and blockers == ["unrevisable"]
        )

    async def listed(self, region):
        feed = await self.finals.send(region, "GET", f"/v1/finals?board={self.board}")
        return [item["version"] for item in feed["finals"]]

    async def check(self, region):
        if self.was_reset and not await self.listed(region):
            return  # it cannot be revised
        await eventually(partial(self.listed, region))
        query = f"generation=0&limit=1000&version={min(await self.listed(region))}"
        final = await self.finals.final(region, self.board, self.day, query)
        paid = {row["member"]: row["score"] for row in final["entries"] if row["band"]}
        assert len(paid) > 100 or self.targets
        authors = [each["by"] for each in (final["certificate"], *final["history"])]
        assert authors.count("timer") <= 1, (self.board, self.log)
        # A discount leaves a score of 0, which has a band if the stream has banned enough others.
        wrong = [member for member, score in paid.items() if score and self.removed.get(member)]
        assert not wrong, (self.board, self.log)


class Stream:
    """Bans spammers and winners in both regions. Those before the deadline must not be paid.

    Each ban is on one board. They are spread over the contests, so fewer get a denser stream.
    """

    def __init__(self, finals, contests, seed):
        self.finals, self.contests, self.random = finals, contests, Random(seed)
        self.name, self.sent, self.is_before_deadline = f"spam{seed}", 0, True
        self.deadline_s = None

    async def run(self):
        for self.sent in count():
            contest, region = self.random.choice(self.contests), self.random.choice(REGIONS)
            is_winner = contest.targets and self.random.random() < 0.3
            member = (
                self.random.choice(contest.targets) if is_winner else f"{self.name}-{self.sent}"
            )
            until = self.random.choice((None, at(days=self.finals.days + 5)))
            path = f"/v1/boards/{contest.board}/bans/{member}"
            await self.finals.send(region, "PUT", path, {"until": until})
            if is_winner and self.is_before_deadline:
                contest.removed[member].add("stream")
            if self.deadline_s:  # a cutoff needs a clock that advances
                passed_s = time.monotonic() - self.deadline_s
                await self.finals.set_clock(at(days=self.finals.days, seconds=passed_s))
            await asyncio.sleep(len(self.contests) / 50)


@pytest.mark.parametrize(
    ("first_seed", "days", "size"),
    [(0, 1, len(ACTS)), (13, 4, len(ACTS)), (26, 1, len(ACTS)), (39, 4, len(ACTS)), (78, 1, 2)],
)
async def test_timer_releases_every_window_without_a_removed_member(finals, first_seed, days, size):
    contests = [Contest(finals, first_seed + each) for each in range(size)]
    for contest in contests:
        await contest.start()
    await settled(finals.ring)
    day = await finals.next_day()
    for contest in contests:
        for region in REGIONS:
            await finals.final(region, contest.board, day)

    async def has_seen_the_deadline(region):
        windows = (await finals.send(region, "GET", "/v1/finals/review"))["windows"]
        return all(each["waits_for"] for each in windows if each["window"] == day)

    async with asyncio.TaskGroup() as tasks:
        stream = Stream(finals, contests, first_seed)
        streaming = tasks.create_task(stream.run())
        for contest in contests:
            for _ in range(contest.random.randrange(3)):
                await contest.moderate()
        finals.ring.cut_off("us")
        try:
            for contest in contests:
                for _ in range(contest.random.randint(1, 2)):
                    await contest.moderate()
            stream.is_before_deadline = False
            await finals.next_day(days)
            stream.deadline_s = time.monotonic()
            for region in REGIONS:
                await eventually(partial(has_seen_the_deadline, region))
        finally:
            finals.ring.heal()
        sent_before = stream.sent
        for contest in contests:
            await eventually(contest.is_finished, poll_s=0.05)
        assert not streaming.done()
        assert (stream.sent - sent_before) / size < RELEASE_BANS_MAX
        streaming.cancel()
    await settled(finals.ring)
    for contest in contests:
        for region in REGIONS:
            await contest.check(region)
