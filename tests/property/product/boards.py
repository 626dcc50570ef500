"""Board definitions, drawn at random from the combinations that the manual allows."""

from __future__ import annotations

from dataclasses import dataclass, replace

from tests.property.product.windows import (
    DAY,
    HOUR,
    KEEP_DAYS,
    KEEP_FINALS_DAYS,
    SEASON,
    SLIDING,
    timestamp,
)

SEASON_START, SEASON_END = -2 * DAY, 5 * DAY
DIVISION_SIZE = 3
TIERS = ("bronze", "silver", "gold")
BANDS = [{"name": "winner", "top": 1}, {"name": "podium", "top": 3}]
GROUP_BANDS = [{"name": "leader", "top": 1}]
ADJUSTABLE_RULES = ("sum", "best", "latest")


@dataclass(frozen=True)
class Definition:
    """A board's options.

    groupings: `clan` is named by entries, `skill` has divisions, and `league` has tiers.
    family: the name of the family that defines the board, such as `track.*`.
    score_format: `decimals` or `columns`. The model computes with plain integers either way.
    """

    name: str
    rule: str
    windows: tuple[str, ...] = ("all",)
    groupings: tuple[str, ...] = ()
    score_format: str = ""
    order: str = "high"
    ties: str = "member"
    keeps_results: bool = False
    has_items: bool = False
    has_review: bool = False
    certifies_days: bool = True
    deletes_finals: bool = False
    keeps_yesterday: bool = False
    family: str = ""

    @property
    def defined_name(self):
        """The name for requests that change a definition, or that apply to a whole family."""
        return self.family or self.name

    @property
    def is_counters(self):
        return self.name == "counters"

    @property
    def has_players(self):
        """Whether erasures apply to its members."""
        return not (self.has_items or self.is_counters)

    @property
    def is_adjustable(self):
        """Whether scores can be set, removed and imported."""
        return self.rule in ADJUSTABLE_RULES and not self.keeps_results

    @property
    def stores_keys(self):
        return self.rule in ("sum", "mean") and not self.keeps_results

    @property
    def key_retention(self):
        return HOUR if self.is_counters else 7 * DAY

    @property
    def merges_scores(self):
        is_mergeable = not self.keeps_results and self.rule in (*ADJUSTABLE_RULES, "mean")
        return self.has_players and is_mergeable

    @property
    def has_ranges(self):
        if self.family:
            return False
        adds_columns = self.rule == "sum" and self.score_format == "columns"
        return (
            bool({"day", SLIDING} & {*self.windows}) and self.rule != "trend" and not adds_columns
        )

    @property
    def yesterday_window(self):
        """The name of the window that has `keep_yesterday`, if any."""
        if not self.keeps_yesterday:
            return None
        return "all" if "all" in self.windows else "week"

    def certifies(self, window):
        if self.rule == "trend" or window.name == "all" or self.family:
            return False
        return window.name != "day" or self.certifies_days

    def sent(self, value):
        """A score or amount as a request has it."""
        if self.score_format == "columns":
            return {"points": value, "fouls": -value}
        return value / 100 if self.score_format == "decimals" else value

    def shown(self, score):
        """A score as a response has it. The model's means are in thousandths."""
        if self.rule == "mean" and self.score_format:
            return score / 100_000
        return self.sent(score)

    def document(self, season_end=SEASON_END):
        """The body of the request that defines the board."""
        document = {
            "rule": self.rule,
            "order": self.order,
            "ties": self.ties,
            "windows": [self._window(name, season_end) for name in self.windows],
        }
        if not self.family:
            document["bands"] = BANDS
        if self.groupings:
            document["groups"] = [self.grouping(name) for name in self.groupings]
        if self.score_format == "decimals":
            document["decimals"] = 2
        if self.score_format == "columns":
            bounds = {"min": -100_000, "max": 100_000}
            document["columns"] = [{"name": name, **bounds} for name in ("points", "fouls")]
        if self.stores_keys:
            document["key_retention"] = f"{self.key_retention}s"
        if self.keeps_results:
            document["results"] = "keep"
        document["members"] = "items" if self.has_items else "players"
        if self.has_review:
            document["review"] = "manual"
        return document

    def _window(self, name, season_end):
        window = {"name": name}
        if name == "day":
            window |= {"keep": f"{KEEP_DAYS}d", "certify": self.certifies_days}
        if name == "day" and self.deletes_finals:
            window["keep_finals"] = f"{KEEP_FINALS_DAYS}d"
        if name == SEASON:
            window |= {"start": timestamp(SEASON_START), "end": timestamp(season_end)}
        if name == self.yesterday_window:
            window["keep_yesterday"] = True
        return window

    def grouping(self, name):
        grouping = {"name": name, "bands": GROUP_BANDS}
        if name != "clan":
            grouping["size"] = DIVISION_SIZE
        if name == "league":
            grouping["window"] = "day"
            grouping["tiers"] = [
                {"name": tier, "promote": int(tier != TIERS[-1]), "relegate": int(tier != TIERS[0])}
                for tier in TIERS
            ]
        return grouping


COUNTERS = Definition("counters", "sum")


def draw_boards(random, *, has_only_days, has_families):
    """A board of each common rule, a second `sum`, an estimate and the counters.

    has_only_days: no window outlasts the run, so that only permanent records remember a member.
    has_families: two families of two boards each replace all but the first two boards.
    """
    rules = ["sum", "sum", "best", "latest", "mean", "distinct"]
    rules.append(random.choice(["unique", "unique", "trend"]))
    boards = [_draw(random, f"{rule}-{number}", rule) for number, rule in enumerate(rules)]
    if has_families:
        other_rule = random.choice(["best", "latest"])
        boards[2:] = *_family(random, "points", "sum"), *_family(random, "laps", other_rule)
    return [*(map(_with_only_days, boards) if has_only_days else boards), COUNTERS]


def _family(random, prefix, rule):
    """Two boards, of which one's name begins with the other's."""
    drawn = _draw(random, prefix, rule)
    windows = ["all", *(name for name in drawn.windows if name not in ("all", SLIDING))]
    definition = Definition(
        prefix,
        rule,
        tuple(windows),
        score_format=drawn.score_format,
        order=drawn.order,
        ties=drawn.ties,
        has_items=drawn.has_items,
        certifies_days=False,
        family=f"{prefix}.*",
    )
    return [replace(definition, name=f"{prefix}.{suffix}") for suffix in ("a", "a-2")]


def _with_only_days(definition):
    """The first board keeps its sliding window, which makes it keep its days for longer."""
    is_sliding = SLIDING in definition.windows and definition.name == "sum-0"
    windows = ("day", SLIDING) if is_sliding else ("day",)
    return replace(definition, windows=windows, keeps_yesterday=False)


def _draw(random, name, rule):
    def chance(probability):
        return random.random() < probability

    has_scores = rule in (*ADJUSTABLE_RULES, "mean")
    keeps_results = rule in ("sum", "mean", "best") and name != "sum-0" and chance(0.3)
    has_items = chance(0.15 if has_scores else 0.4)
    is_sliding = rule != "trend" and chance(0.45)
    has_groups = rule != "trend" and not is_sliding
    groupings = [each for each in ("clan", "skill", "league") if has_groups and chance(0.7)]
    if has_items and "league" in groupings:
        groupings.remove("league")
    has_league = "league" in groupings

    windows = [] if keeps_results else ["all"]
    windows += ["day"] if has_league or chance(0.85) else []
    windows += ["week"] if keeps_results or chance(0.4) else []
    windows += [SEASON] if chance(0.4) else []
    windows += [SLIDING] if is_sliding else []

    score_format = random.choice(["", "", "decimals", "columns"]) if has_scores else ""
    if score_format == "columns" and (rule == "mean" or (rule == "sum" and is_sliding)):
        score_format = "decimals"
    may_be_low = rule in ("best", "latest") and score_format != "columns"
    certifies_days = has_league or chance(0.8)
    return Definition(
        name,
        rule,
        tuple(windows),
        tuple(groupings),
        score_format,
        order="low" if may_be_low and chance(0.3) else "high",
        ties=random.choice(["member", "shared"]),
        keeps_results=keeps_results,
        has_items=has_items,
        has_review=rule != "trend" and chance(0.35),
        certifies_days=certifies_days,
        deletes_finals=rule != "trend" and certifies_days and chance(0.3),
        keeps_yesterday=rule not in ("unique", "trend") and chance(0.5),
    )
