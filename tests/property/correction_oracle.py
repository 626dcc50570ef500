"""The score of one member in one window, from the set of requests that a region knows."""

from typing import NamedTuple


class Correction(NamedTuple):
    at: int
    key: str
    accepted: int
    target: int | None
    observed: frozenset


class Play(NamedTuple):
    key: str
    value: int
    at: int
    follows: Correction | None


class Import(NamedTuple):
    accepted: int
    score: int


class Oracle:
    def __init__(self, rule, order):
        self.rule, self.sign = rule, -1 if order == "low" else 1
        self.known = set()

    def _all(self, kind):
        return [event for event in self.known if isinstance(event, kind)]

    def _winner(self):
        return max(self._all(Correction), key=lambda c: (c.at, c.key, -c.accepted), default=None)

    def _top(self, plays):
        if self.rule == "best":
            return max(plays, key=lambda play: (self.sign * play.value, -play.at), default=None)
        return max(plays, key=lambda play: (play.at, play.value), default=None)

    def _counting(self):
        plays, winner = self._all(Play), self._winner()
        if winner is None:
            return plays
        if self.rule == "sum":
            return [play for play in plays if play.key not in winner.observed]
        return [
            play
            for play in plays
            if (play.follows and play.follows[:2] == winner[:2] and play.at >= winner.at)
            or (self.rule == "latest" and play.at > winner.at)
        ]

    def play(self, key, value, at):
        if self.rule == "sum":
            repeated = any(play.key == key for play in self._all(Play))
        else:
            repeated = (top := self._top(self._all(Play))) and (top.value, top.at) == (value, at)
        if not repeated:
            self.known.add(Play(key, value, at, self._winner()))

    def correct(self, at, key, target, now):
        winner, top = self._winner(), self._top(self._counting())
        if winner and (at, key) <= winner[:2]:
            return False
        new = Correction(at, key, now, target, frozenset(play.key for play in self._all(Play)))
        self.known.add(new)
        if self.rule == "best" and top and top.at > at:
            self.known.add(top._replace(follows=new))
        return True

    def load(self, score, now):
        self.known.add(Import(now, score))

    def score(self):
        winner, plays, imports = self._winner(), self._counting(), self._all(Import)
        base = winner.target if winner else max(imports).score if imports else None
        if not plays:
            return base
        if self.rule == "sum":
            total = (base or 0) + sum({play.key: play.value for play in plays}.values())
            removed = winner and base is None and all(play.follows != winner for play in plays)
            return None if removed and total == 0 else total
        value = self._top(plays).value
        if self.rule == "latest" or base is None:
            return value
        return max(base, value, key=lambda score: self.sign * score)
