"""One member's score from its list of events, leaving out those in rewound intervals."""

from tests.oracles.scores import score_of


def expected_score(rule, events, removed=(), order="high"):
    """events: ("play", number), ("set", number or None) or ("import", number), oldest first.

    removed: ranges of indexes. A result that was not stored because of a removed one is gone too:
    `best` stores only improvements, and `sum` stores a 0 only for a member without a score.
    """
    kept = [
        event
        for index, event in enumerate(events)
        if not any(index in interval for interval in removed)
        and _was_stored(rule, events[: index + 1], order)
    ]
    base, plays = _since_last_correction(kept)
    scores = plays if base is None else [base, *plays]
    return score_of(rule, scores, order) if scores else None


def _since_last_correction(events):
    base, plays, is_corrected = None, [], False
    for kind, number in events:
        if kind == "play":
            plays.append(number)
        elif kind == "set":
            base, plays, is_corrected = number, [], True
        elif not is_corrected:
            base = number
    return base, plays


def _was_stored(rule, events, order):
    kind, number = events[-1]
    base, plays = _since_last_correction(events[:-1])
    if kind != "play" or rule == "latest":
        return True
    if rule == "sum":
        return number != 0 or (base is None and not plays)
    return number not in plays and score_of(rule, [number, *plays], order) == number
