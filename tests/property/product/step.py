"""What all steps have in common, and the random choices from which they are drawn."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import ClassVar

from tests.property.product.boards import TIERS
from tests.property.product.model import NotApplicableError
from tests.property.product.windows import DAY

USERS = ("ann", "bob", "cy", "dee", "eli")
STEPS = []


@dataclass(frozen=True, repr=False)
class Step:
    """One operation. A step names everything by value, so it can be replayed in another history.

    routes: the operation IDs of the routes that it uses to write.
    weight: how often it is drawn, relative to other steps.
    compares: compare the ring with the model afterwards, which also waits for background work.
    """

    routes: ClassVar[tuple[str, ...]] = ()
    weight: ClassVar[float] = 0
    compares: ClassVar[bool] = False

    def __init_subclass__(cls):
        STEPS.append(cls)

    def __repr__(self):
        values = {each.name: getattr(self, each.name) for each in fields(self)}
        shown = [
            f"{f.name}={values[f.name]!r}" for f in fields(self) if values[f.name] != f.default
        ]
        return f"{type(self).__name__}({', '.join(shown)})"

    @classmethod
    def draw(cls, pick):
        """A random step of this kind, or NotApplicableError."""
        return cls()

    def apply(self, model):
        """Change the model, or raise RejectedError or NotApplicableError without a change."""

    async def send(self, ring, model):
        """Do the same on the ring. The model already includes the step."""
        raise NotImplementedError


step = dataclass(frozen=True, repr=False)


class Picker:
    """Random choices that make features collide.

    About half of a day's steps act on its *focus*: one board, one guest and that guest's user.
    """

    def __init__(self, random, model):
        self.random, self.model = random, model
        self.history = []
        self._guest_count = 0
        self._focus_board, self.focus_members = None, ()

    def change_focus(self):
        """Prefer the boards that accept the most kinds of steps."""
        definitions = [board.definition for board in self.model.boards.values()]
        weights = [4 if each.is_adjustable and each.merges_scores else 1 for each in definitions]
        self._focus_board = self.random.choices(definitions, weights)[0]
        self.focus_members = self.one_of(self.guests()), self.user()

    def chance(self, probability):
        return self.random.random() < probability

    def one_of(self, choices):
        choices = list(choices)
        if not choices:
            raise NotApplicableError
        return self.random.choice(choices)

    def earlier(self, kind, condition=lambda _: True):
        """One of the last steps of a kind."""
        return self.one_of([e for e in self.history if type(e) is kind and condition(e)][-12:])

    def board(self, condition=lambda _: True):
        if condition(self._focus_board) and self.chance(0.55):
            return self.model.boards[self._focus_board.name]
        return self.one_of(b for b in self.model.boards.values() if condition(b.definition))

    def guests(self):
        """The current guests. Those that have signed in or were erased are replaced."""
        while True:
            names = [f"guest-{number}" for number in range(self._guest_count)]
            names = [n for n in names if n not in self.model.merged_into]
            names = [n for n in names if n not in self.model.erased]
            if len(names) >= 2:
                return names
            self._guest_count += 1

    def user(self):
        return self.one_of(name for name in USERS if name not in self.model.erased)

    def member(self):
        """Any member, including a few that were merged or erased."""
        if self.chance(0.35):
            return self.one_of(self.focus_members)
        former = [*self.model.merged_into, *sorted(self.model.erased)]
        if former and self.chance(0.15):
            return self.one_of(former)
        return self.one_of(self.guests()) if self.chance(0.4) else self.user()

    def scored_member(self, board):
        """Usually a member of a board, and more often one that many features have acted on."""
        if board.definition is self._focus_board and self.chance(0.75):
            return self.one_of(self.focus_members)
        met = {m: len(each) for (name, m), each in self.model.met.items() if name == board.name}
        if not met or self.chance(0.15):
            return self.member()
        return self.random.choices([*met], [*met.values()])[0]

    def value(self):
        """Small values cause ties."""
        return self.random.randint(1, 4) if self.chance(0.4) else self.random.randint(5, 90)

    def key(self):
        return f"k{self.model.now}"

    def days_ago(self, days):
        """A time that no other step has."""
        return self.model.now - days * DAY - len(self.history) % 59 - 1

    def clan(self, board):
        has_clans = "clan" in board.definition.groupings
        return self.one_of(["owls", "foxes"]) if has_clans and self.chance(0.6) else None

    def skill(self, board):
        has_divisions = "skill" in board.definition.groupings
        return self.one_of(["novice"] * 4 + ["expert"]) if has_divisions else None

    def tier(self):
        return self.one_of(TIERS)
