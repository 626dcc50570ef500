"""The product's features, and which pairs of them can act on the same board and member."""

from __future__ import annotations

from itertools import combinations, product

from tests.property.product.windows import SEASON, SLIDING

RULES = ("sum", "best", "latest", "mean", "likes", "estimates")
GROUPINGS = ("groups", "divisions", "leagues")
PRIZES = ("final standings", "revisions", "review", "payouts")
FEATURES = (
    *RULES,
    *("counters", "score formats", "kept results", "keys", "items", "families"),
    *("sliding windows", "seasons", *GROUPINGS, "rank change", "profiles"),
    *("corrections", "discounts", "imported totals", "past imports", "undone imports"),
    *("rewinds", "resets"),
    *("merges", "retention", "exports", "bans", "disqualifications", "erasures", *PRIZES),
    *("shards", "splits", "readers", "restores", "archive", "mixed versions"),
    *("partitions", "kills"),
)
ADJUSTMENTS = ("corrections", "imported totals", "rewinds")

# The features on the left never meet those on the right, for this reason.
IMPOSSIBLE = (
    (RULES, RULES, "A board has one rule."),
    (
        ["counters"],
        [
            *RULES[1:],
            *("score formats", "kept results", "items", "sliding windows", "seasons"),
            *(*GROUPINGS, "rank change", *PRIZES, "resets", "retention"),
        ],
        "The board `counters` is built in: a plain sum with only the window `all`.",
    ),
    (["counters"], ["rewinds", "past imports"], "Counters are set or imported instead."),
    (["sliding windows"], GROUPINGS, "A board with a sliding window cannot have groupings."),
    (["items"], ["leagues"], "Item boards cannot have leagues."),
    (
        ["mean", "likes", "estimates", "kept results"],
        ADJUSTMENTS,
        "Only `sum`, `best` and `latest` boards that keep no results accept corrections.",
    ),
    (
        ["likes", "estimates"],
        ["past imports", "score formats", "kept results"],
        "These rules have no results with a score.",
    ),
    (
        ["undone imports"],
        [*RULES[1:], "counters", "kept results"],
        "Only a `sum` board that keeps no results can undo an import.",
    ),
    (["likes"], ["keys"], "A like is a state. It has no key, and its retry can undo an unlike."),
    (["latest"], ["kept results"], "Only `sum`, `mean` and `best` boards keep results."),
    (
        ["best", "latest", "likes", "estimates", "kept results"],
        ["discounts"],
        "A discount subtracts from an agent's counters, which only `sum` and `mean` have.",
    ),
    (["estimates"], ["rank change"], "Estimated rules cannot have `keep_yesterday`."),
    (
        ["families"],
        [
            *("mean", "likes", "estimates", "counters", "kept results", "sliding windows"),
            *(*GROUPINGS, "rank change", *PRIZES),
        ],
        "A family's definition is rejected with these, and it has no final standings.",
    ),
    (["families"], ["mixed versions"], "A family can be defined only after every agent's upgrade."),
)


def features_of(definition):
    """The features that act on every member of a board that has a score."""
    rule = {"distinct": "likes", "unique": "estimates", "trend": "estimates"}
    groupings = {"clan": "groups", "skill": "divisions", "league": "leagues"}
    options = {
        "counters": definition.is_counters,
        "score formats": definition.score_format,
        "kept results": definition.keeps_results,
        "items": definition.has_items,
        "families": definition.family,
        "sliding windows": SLIDING in definition.windows,
        "seasons": SEASON in definition.windows,
        "readers": True,  # every comparison reads one region through a reader
    }
    features = {rule.get(definition.rule, definition.rule)}
    features |= {groupings[name] for name in definition.groupings}
    return features | {name for name, is_set in options.items() if is_set}


def all_pairs():
    return set(map(frozenset, combinations(FEATURES, 2)))


def impossible_pairs():
    pairs = (pair for left, right, _ in IMPOSSIBLE for pair in product(left, right))
    return set(map(frozenset, pairs)) & all_pairs()


def pairs_met(model):
    """The pairs of features that have both acted on one member of one board."""
    return {frozenset(pair) for each in model.met.values() for pair in combinations(each, 2)}
