"""One member's score from its list of events, leaving out those in rewound intervals."""


def expected_score(rule, events, removed=(), order="high"):
    """events: ("play", number), ("set", number or None) or ("import", number), oldest first.

    removed: ranges of indexes. A `best` board stores only improvements, so a result that lost to
    a removed one before the rewind is gone too.
    """
    better = min if order == "low" else max
    kept = [
        event
        for index, event in enumerate(events)
        if not any(index in interval for interval in removed)
        and (rule != "best" or _was_stored(events[: index + 1], better))
    ]
    base, plays = _since_last_correction(kept)
    scores = plays if base is None else [base, *plays]
    if not scores:
        return None
    return {"sum": sum, "best": better, "latest": lambda each: each[-1]}[rule](scores)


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


def _was_stored(events, better):
    kind, number = events[-1]
    _, plays = _since_last_correction(events[:-1])
    return kind != "play" or (number not in plays and better([number, *plays]) == number)
