"""Steps of moderators: bans, erasures, retractions, and the review of final standings."""

from __future__ import annotations

from tests.property.product.model import RejectedError, require
from tests.property.product.scores import Result, pooled
from tests.property.product.standings import Seat
from tests.property.product.step import USERS, Step, step
from tests.property.product.steps_scoring import Enter
from tests.property.product.windows import ALL, sliding_days


def _window(board, window_id):
    require(window_id in board.windows and not board.has_expired(board.windows[window_id]))
    return board.windows[window_id]


def _draw_final(pick, condition):
    """A board's name and the ID of one of its certified windows."""
    return pick.one_of(
        (board.name, window_id)
        for board in pick.model.boards.values()
        for window_id, table in board.tables.items()
        if table.finals and condition(board, board.windows[window_id], table.finals[-1])
    )


def _has_changed(board, window, final):
    rows = [row for row in final.rows if not board.is_erased(row.member)]
    return rows != final.rows or board.rows(window) != rows


@step
class Ban(Step):
    """Bans a member or lifts its ban, on one board, on a family or on all."""

    member: str
    board: str | None = None
    lifts: bool = False

    routes = ("put_ban", "delete_ban", "put_ban_everywhere", "delete_ban_everywhere")
    weight = 5
    compares = True

    @classmethod
    def draw(cls, pick):
        bans = sorted(pick.model.bans, key=str)
        if pick.chance(0.35 * len(bans)):
            return cls(*pick.one_of(bans), lifts=True)
        board = pick.board()
        member, name = pick.scored_member(board), board.name
        if board.definition.family and pick.chance(0.5):
            name = board.definition.family
        return cls(member, name if pick.chance(0.5) else None)

    def apply(self, model):
        require(self.member not in model.erased)
        names = [
            b.name for b in model.boards.values() if self.board in (b.name, b.definition.family)
        ]
        require(self.board is None or names)
        if self.lifts:
            model.bans.discard((self.member, self.board))
        else:
            model.bans.add((self.member, self.board))
            for name in names or [None]:
                model.note("bans", name, self.member)

    async def send(self, ring, model):
        route = ("delete_ban" if self.lifts else "put_ban") + ("" if self.board else "_everywhere")
        body = None if self.lifts else {"reason": "cheating"}
        response = await ring.write(route, model.home, body, member=self.member, board=self.board)
        _expect_merge_report(ring, model, self.member, response)


def _expect_merge_report(ring, model, member, response):
    """A moderator must learn that the member has another ID."""
    if "changed" in response and "merged" in response:
        is_guest, is_user = member in model.merged_into, member in model.merged_into.values()
        expected = "out" if is_guest else "in" if is_user else None
        ring.expect(f"the merge report of {member}", response["merged"], expected)


@step
class Disqualify(Step):
    board: str
    window: str
    member: str
    lifts: bool = False

    routes = ("disqualify", "reinstate")
    weight = 4
    compares = True

    @classmethod
    def draw(cls, pick):
        if pick.chance(0.2):
            earlier = pick.earlier(cls)
            return cls(earlier.board, earlier.window, earlier.member, lifts=True)
        board = pick.board()
        window = pick.one_of(each for each in board.windows.values() if board.rows(each))
        return cls(board.name, window.id, pick.one_of(board.rows(window)).member)

    def apply(self, model):
        board = model.board(self.board)
        window = _window(board, self.window)
        require(self.member not in model.erased)
        for each in board.siblings:
            if self.lifts:
                each.table(window).disqualified.discard(self.member)
            else:
                each.table(window).disqualified.add(self.member)
                model.note("disqualifications", each.name, self.member)

    async def send(self, ring, model):
        route, body = ("reinstate", None) if self.lifts else ("disqualify", {"reason": "a bot"})
        name = model.board(self.board).definition.defined_name
        target = {"board": name, "window": self.window, "member": self.member}
        await ring.write(route, model.home, body, **target)


@step
class Erase(Step):
    member: str

    routes = ("erase_member",)
    weight = 1.4
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(pick.scored_member(pick.board()))

    def apply(self, model):
        require(self.member not in model.erased)
        require(self.member not in USERS or len(model.erased.intersection(USERS)) < 1)
        if model.old_regions and model.home not in model.old_regions:
            raise RejectedError("feature_unsupported")
        # Otherwise the profiles would disappear only when the partition heals.
        require(not (model.partition and any(map(model.profiles.get, model.named_guests))))
        model.erased.add(self.member)
        model.profiles.pop(self.member, None)
        model.purge_guest_profiles()
        for board in model.boards.values():
            if not board.definition.has_items:
                model.bans.discard((self.member, board.name))
                model.bans.discard((self.member, board.definition.defined_name))
            if board.definition.is_counters:  # the counter stays, but nothing hides it any more
                board.table(ALL).disqualified.discard(self.member)
        model.note("erasures", member=self.member)

    async def send(self, ring, model):
        response = await ring.write("erase_member", model.home, member=self.member)
        _expect_merge_report(ring, model, self.member, response)


@step
class Retract(Step):
    board: str
    member: str
    key: str

    routes = ("retract_result",)
    weight = 2

    @classmethod
    def draw(cls, pick):
        boards = pick.model.boards
        entry = pick.earlier(Enter, lambda each: boards[each.board].definition.keeps_results)
        return cls(entry.board, entry.member, entry.key)

    def apply(self, model):
        board = model.board(self.board)
        kept = [board.table(each) for each in board.windows.values() if not board.has_expired(each)]
        scores = [each.scores[self.member] for each in kept if self.member in each.scores]
        result = next(filter(None, (each.seen.get(self.key) for each in scores)), None)
        require(result and not board.is_erased(self.member))
        # Also in windows that the entry has missed, since another region may have been in time.
        tables = [*map(board.table, board.windows_at(result.at)), board.bucket(result.at)]
        for table in filter(None, tables):
            table.score(self.member).retract(self.key)

    async def send(self, ring, model):
        result = {"board": self.board, "member": self.member, "key": self.key}
        await ring.write("retract_result", model.home, **result)


@step
class RemoveLikes(Step):
    board: str
    actor: str

    routes = ("remove_likes",)
    weight = 1

    @classmethod
    def draw(cls, pick):
        return cls(pick.board(lambda each: each.rule == "distinct").name, pick.member())

    def apply(self, model):
        board = model.board(self.board)
        require(self.actor not in model.erased)
        days = sliding_days(model.now)
        open_days = [day for day in days if day.is_open(model.now)]
        for window in {*board.open_windows(model.now), *open_days}:
            for table in board.changeable_tables(window):
                for score in filter(self._has_like, table.scores.values()):
                    self._unlike(score, model.now)
        for member in {member for bucket in board.buckets.values() for member in bucket.scores}:
            own = board.days_of(member, days, slides=True, with_disqualified=True)
            if self._has_like(pooled(member, board.definition, own)):
                for table in board.changeable_tables(days[-1]):  # it overrides the closed days
                    self._unlike(table.score(member), model.now)

    def _has_like(self, score):
        return score.versions().get(self.actor, 0) % 2

    def _unlike(self, score, now):
        version = score.next_version(self.actor, is_present=False)
        score.add(Result("entry", version, now, score.member, f"{now}", "", self.actor))

    async def send(self, ring, model):
        await ring.write("remove_likes", model.home, {"actors": [self.actor]}, board=self.board)


@step
class Repair(Step):
    """Sets a score in a certified window, or removes it if `value` is None."""

    board: str
    window: str
    member: str
    value: int | None

    routes = ("set_score", "remove_score")
    weight = 8
    compares = True

    @classmethod
    def draw(cls, pick):
        is_held = pick.chance(0.9)
        name, window = _draw_final(
            pick,
            lambda board, _, final: board.definition.is_adjustable and final.is_held == is_held,
        )
        board = pick.model.boards[name]
        listed = [row.member for row in board.tables[window].finals[-1].rows]
        member = pick.one_of(listed) if pick.chance(0.8) else pick.member()
        return cls(name, window, member, None if pick.chance(0.25) else pick.value())

    def apply(self, model):
        board = model.board(self.board)
        require(self.window in board.tables and board.tables[self.window].finals)
        require(model.home not in model.old_regions and not board.is_erased(self.member))
        window, table = board.windows[self.window], board.tables[self.window]
        require(not board.has_changed_bucket(window))
        if not table.finals[-1].is_held:
            raise RejectedError("window_closed")
        if model.old_regions:
            raise RejectedError("feature_unsupported")
        for each in board.changeable_tables(window):
            each.score(self.member).correct(self.value, model.now)
        table.repaired.add(self.member)
        if self.value is not None and board.has_league_in(window):
            table.seat("league", self.member, Seat(model.now, board.tier(self.member, window.end)))
        model.note_score(self.board, self.member)
        for feature in ("corrections", "review"):
            model.note(feature, self.board, self.member)

    async def send(self, ring, model):
        target = {"board": self.board, "member": self.member, "window": self.window}
        if self.value is None:
            await ring.write("remove_score", model.home, **target)
        else:
            score = model.board(self.board).definition.sent(self.value)
            await ring.write("set_score", model.home, {"score": score, "reason": "a bug"}, **target)


@step
class Revise(Step):
    board: str
    window: str

    routes = ("certify_window",)
    weight = 5
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(*_draw_final(pick, _has_changed if pick.chance(0.7) else lambda *_: True))

    def apply(self, model):
        board = model.board(self.board)
        window = _window(board, self.window)
        finals = board.table(window).finals
        require(model.is_whole and finals and board.has_scores(board.table(window)))
        finals.append(board.draft(window, is_held=finals[-1].is_held))
        board.forget_divisions()
        for member in board.table(window).scores:
            model.note("revisions", self.board, member)

    async def send(self, ring, model):
        await ring.converge()
        body = {"revise": True, "reason": "moderation"}
        await ring.write("certify_window", model.home, body, board=self.board, window=self.window)


@step
class Approve(Step):
    board: str
    window: str

    routes = ("approve_final",)
    weight = 4
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(*_draw_final(pick, lambda _board, _window, final: final.is_held))

    def apply(self, model):
        board = model.board(self.board)
        require(model.is_whole and self.window in board.tables)
        finals = board.tables[self.window].finals
        require(finals and finals[-1].is_held)
        finals[-1].is_held = False
        for row in finals[-1].rows:
            model.note("payouts", self.board, row.member)

    async def send(self, ring, model):
        board = model.board(self.board)
        window, table = board.windows[self.window], board.tables[self.window]
        final, target = table.finals[-1], {"board": self.board, "window": self.window}
        await ring.converge()
        page = await ring.read("show_final", model.home, **target)
        approval = {"hash": page["certificate"]["hash"]}
        winners = [each for each in final.prizes() if not board.is_erased(each)]
        if board.needs_repair(window) or any(board.is_hidden(each, table) for each in winners):
            with ring.expecting("final_conflict"):
                await ring.write("approve_final", model.home, approval, **target)
        approval["as_is"] = _has_changed(board, window, final)
        await ring.write("approve_final", model.home, approval, **target)
