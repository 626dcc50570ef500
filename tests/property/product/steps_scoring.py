"""Steps of a game's backend: entries, their retries, likes, profiles and sign-ins."""

from __future__ import annotations

from copy import copy
from dataclasses import replace

from tests.property.product.board_model import INHERITED, Clan, TierChange
from tests.property.product.model import RejectedError, require
from tests.property.product.scores import Result
from tests.property.product.standings import Seat
from tests.property.product.step import Step, step
from tests.property.product.windows import day_at, sliding_days, timestamp


def groups_field(clan, skill=None):
    groups = {name: group for name, group in (("clan", clan), ("skill", skill)) if group}
    return {"groups": groups} if groups else {}


@step
class Enter(Step):
    """An entry. The same step again is a retry, perhaps in the other region."""

    board: str
    member: str
    value: int
    at: int
    key: str
    actor: str = ""
    clan: str | None = None
    skill: str | None = None
    is_unlike: bool = False
    is_abroad: bool = False

    routes = ("write_entries", "write_to_boards", "put_actor", "delete_actor", "add_to_counter")
    weight = 52

    @classmethod
    def draw(cls, pick):
        model = pick.model
        is_abroad = pick.chance(0.5 if model.partition else 0.15)
        if pick.chance(0.12):
            original = pick.earlier(cls, lambda e: _is_safe_to_retry(model.board(e.board)))
            return replace(original, is_abroad=is_abroad)
        board = pick.board()
        definition, value = board.definition, pick.value()
        is_late = _is_safe_to_retry(board) and not definition.is_counters and pick.chance(0.1)
        has_actors = definition.rule in ("distinct", "unique")
        is_unlike = definition.rule == "distinct" and pick.chance(0.25)
        return cls(
            board.name,
            pick.scored_member(board) if is_unlike else pick.member(),
            -value if definition.rule == "sum" and pick.chance(0.08) else value,
            pick.days_ago(pick.one_of([1, 2])) if is_late else model.now,
            pick.key(),
            actor=pick.member() if has_actors else "",
            clan=None if is_unlike else pick.clan(board),
            skill=None if is_unlike else pick.skill(board),
            is_unlike=is_unlike,
            is_abroad=is_abroad,
        )

    def apply(self, home):
        require(not (self.is_abroad and home.is_splitting))
        home.is_retained_retry = False
        region = home.abroad if self.is_abroad else home.home
        model = home.view(region)
        board = model.board(self.board)
        definition = board.definition
        require(self.at <= model.now)
        model.check_not_erased(self.member, board)
        model.check_not_erased(self.actor)
        if definition.stores_keys and self.at < model.now - definition.key_retention:
            raise RejectedError("key_expired")
        identity = self.board, board.own_resets, self.member, self.key
        is_retry = identity in model.keys
        windows = board.open_windows(self.at)
        has_bucket = board.bucket(self.at) is not None and day_at(self.at).is_open(model.now)
        if is_retry and definition.stores_keys:
            is_retained = self.at > model.now - definition.key_retention
            home.is_retained_retry = is_retained and not definition.keeps_results
            home.note("keys", self.board, self.member)
            self._name_groups_again(board, windows)
            return
        require(windows or not is_retry)
        if not windows:
            raise RejectedError("window_closed")

        model.keys.setdefault(identity, model.now)
        home.archive[self.board, self.member][self.key] = self.actor
        home.note_score(self.board, self.member)
        if is_retry:
            home.note("keys", self.board, self.member)
        tables = [board.table(window) for window in windows]
        tables += [board.bucket(self.at)] if has_bucket else []
        results = [self._result(table.score(self.member), region) for table in tables]
        if self.is_unlike and model.old_regions and not board.bucket(self.at):
            results = [replace(each, ranks=each.value > 0) for each in results]
        for table, result in zip(tables, results, strict=True):
            table.score(self.member).add(copy(result))
        for window in windows:
            board.enter(window, self.member, self.at, self.clan, self.skill)
        if model is not home:
            self._deliver_later(home, board.generation, windows, results, has_bucket=has_bucket)

    def _name_groups_again(self, board, windows):
        """A duplicate adds nothing, but after a reset it still names the member's groups."""
        skill = None if self.member in board.model.merged_into else self.skill
        for window in windows:
            board.table(window).score(self.member)
            board.enter(window, self.member, self.at, self.clan, skill, in_league=False)

    def _result(self, score, region):
        value = self.value
        if score.definition.rule == "distinct":
            value = score.next_version(self.actor, is_present=not self.is_unlike)
        return Result("entry", value, self.at, self.member, self.key, region, self.actor)

    def _deliver_later(self, home, generation, windows, results, *, has_bucket):
        accepted_at, partitioned_at = home.now, home.partition.since

        def deliver():
            # If the board was reset meanwhile, the entry is stored in the earlier generation.
            boards = (*home.boards.values(), *home.former_boards)
            (board,) = (b for b in boards if (b.name, b.generation) == (self.board, generation))
            identity = self.board, board.own_resets, self.member, self.key
            is_first = accepted_at <= home.keys.setdefault(identity, accepted_at)
            tables = [board.table(window) for window in windows]
            tables += [board.bucket(self.at)] if has_bucket else []
            for table, result in zip(tables, results, strict=True):
                score = table.score(self.member)
                if is_first and (duplicate := score.seen.get(self.key)):
                    duplicate.region = result.region
                score.add_concurrent(result, partitioned_at)
            for window in windows:
                # A seat that is concurrent with its member's merge does not count. But a league
                # may have let the member wait for its seat until now.
                table = board.table(window)
                is_seated = table.released_at.get(self.member, 0) < partitioned_at
                if not is_seated and board.has_league_in(window):
                    table.seat("league", self.member, Seat(accepted_at, is_optional=True))
                skill = self.skill if is_seated else None
                board.enter(window, self.member, self.at, self.clan, skill, accepted_at)

        home.partition.deliveries.append(deliver)

    async def send(self, ring, model):
        definition = model.board(self.board).definition
        region = model.abroad if self.is_abroad else model.home
        entry = {"member": self.member, "at": timestamp(self.at), "key": self.key}
        entry |= groups_field(self.clan, self.skill)
        variant = model.now // 60 % 3  # each route gets its turn
        if definition.rule == "distinct" and "groups" not in entry:
            route = "delete_actor" if self.is_unlike else "put_actor"
            await ring.write(route, region, board=self.board, member=self.member, actor=self.actor)
            return
        if definition.is_counters and variant == 0:
            body = {"by": self.value, "key": self.key, "at": entry["at"]}
            await ring.write("add_to_counter", region, body, name=self.member)
            return
        if self.actor:
            entry["actor"] = self.actor
        else:
            field = "score" if definition.rule in ("best", "latest") else "add"
            entry[field] = definition.sent(self.value)
        if definition.rule == "trend":
            del entry["key"]
        if model.is_retained_retry and not model.old_regions and variant:
            entry |= {"at": timestamp(model.now), "undated": True}
        if variant == 1:
            await ring.write(
                "write_to_boards", region, {"entries": [entry | {"board": self.board}]}
            )
        else:
            await ring.write("write_entries", region, entry, board=self.board)


def _is_safe_to_retry(board):
    return board.definition.rule not in ("trend", "distinct")


@step
class Count(Step):
    """An increment of a counter without a key."""

    member: str
    value: int

    board = "counters"
    routes = ("add_to_counters",)
    weight = 1

    @classmethod
    def draw(cls, pick):
        return cls(pick.member(), pick.value())

    def apply(self, model):
        Enter(self.board, self.member, self.value, model.now, f"unkeyed-{model.now}").apply(model)

    async def send(self, ring, model):
        await ring.write("add_to_counters", model.home, {self.member: self.value})


@step
class SetProfile(Step):
    """`name` None deletes the profile."""

    member: str
    name: str | None

    routes = ("set_profile", "set_profile_batch", "delete_profile")
    weight = 3

    @classmethod
    def draw(cls, pick):
        return cls(pick.member(), None if pick.chance(0.2) else f"Player {pick.value()}")

    def apply(self, model):
        model.check_not_erased(self.member)
        model.profiles[self.member] = self.name if model.may_have_profile(self.member) else None
        model.note("profiles", member=self.member)

    async def send(self, ring, model):
        if self.name is None:
            await ring.write("delete_profile", model.home, member=self.member)
        elif model.now // 60 % 2:
            await ring.write("set_profile", model.home, {"name": self.name}, member=self.member)
        else:
            batch = {"profiles": [{"member": self.member, "name": self.name}]}
            await ring.write("set_profile_batch", model.home, batch)


@step
class Merge(Step):
    """A sign-in, or its repeat."""

    guest: str
    user: str

    routes = ("merge_member",)
    weight = 11
    compares = True

    @classmethod
    def draw(cls, pick):
        if pick.chance(0.55):
            return cls(*pick.focus_members)
        if pick.chance(0.6):
            earlier = pick.earlier(cls)
            return earlier if pick.chance(0.6) else cls(earlier.guest, pick.user())
        return cls(pick.one_of(pick.guests()), pick.user())

    def apply(self, model):
        guest, user = self.guest, self.user
        model.check_not_erased(guest)
        model.check_not_erased(user)
        boards = [each for each in model.boards.values() if each.has_cells_of(guest)]
        movable = [each.definition for each in boards if each.definition.merges_scores]
        scopes = [None, *(each.name for each in movable), *(each.defined_name for each in movable)]
        codes = ["member_banned"] if any((guest, each) in model.bans for each in scopes) else []
        codes += ["already_merged"] if model.merged_into.get(guest, user) != user else []
        if codes:
            raise RejectedError(*codes)
        require(guest in model.merged_into or any(each.holds_score_of(guest) for each in boards))

        # The last release moves a guest's entries in a sliding window, and not its corrected score.
        require(model.home not in model.old_regions or not any(map(self._is_adjusted, boards)))

        keeps_profile = model.home in model.old_regions and model.may_have_profile(guest)
        model.merged_into[guest] = user
        for board in model.boards.values():
            if "league" in board.definition.groupings and not board.is_hidden(guest):
                self._inherit_tier(board)
            if board.definition.merges_scores:
                self._move_scores(board)
            if (board.name, guest) in model.met and board.definition.merges_scores:
                model.met[board.name, user] |= model.met[board.name, guest]
        if user not in model.profiles and model.profiles.get(guest):
            model.profiles[user] = model.profiles[guest]
        if keeps_profile:
            model.named_guests.add(guest)
        else:
            model.named_guests.discard(guest)
            model.profiles[guest] = None
        model.note("merges", member=guest)
        model.note("merges", member=user)

    def _is_adjusted(self, board):
        scores = (bucket.scores.get(self.guest) for bucket in board.buckets.values())
        return any(each is not None and each.was_adjusted for each in scores)

    def _inherit_tier(self, board):
        theirs, own = board.tier_change(self.guest), board.tier_change(self.user)
        if theirs is not None and (own is None or own.guest == self.guest):
            since = day_at(board.model.now).start
            board.tier_changes[self.user] = [TierChange(since, INHERITED, theirs.tier, self.guest)]

    def _move_scores(self, board):
        guest, now = self.guest, board.model.now
        for window in board.open_windows(now):
            table = board.table(window)
            if guest in table.scores and guest not in table.disqualified:
                has_score = bool(table.scores[guest])
                if has_score:
                    board.users[guest] = self.user
                table.scores[guest].move_to(table.score(self.user), now)
                self._move_groups(table, now, has_score=has_score)
        for day in board.retained_days() if board.has_only_buckets else sliding_days(now):
            bucket, shown = board.bucket(day.start), board.tables.get(day.id)
            if bucket and guest in bucket.scores and not (shown and guest in shown.disqualified):
                if bucket.scores[guest]:
                    board.users[guest] = self.user
                bucket.scores[guest].move_to(bucket.score(self.user), now)

    def _move_groups(self, table, now, *, has_score):
        """The clan counts as imported now. A seat moves with a score, even in a repeat."""
        for grouping, groups in table.groups.items():
            group = groups.get(self.guest)
            if isinstance(group, Clan):
                groups.setdefault(self.user, Clan(now, group.name, "total"))
            elif isinstance(group, Seat):
                table.released_seats[grouping, self.guest] = groups.pop(self.guest)
                table.released_at[self.guest] = now
            if has_score and (seat := table.released_seats.get((grouping, self.guest))):
                groups.setdefault(self.user, seat)

    async def send(self, ring, model):
        await ring.write("merge_member", model.home, {"into": self.user}, member=self.guest)
