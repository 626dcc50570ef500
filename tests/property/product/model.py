"""What the manual says that a ring holds. The steps in the modules `steps_*` change it."""

from __future__ import annotations

from collections import defaultdict
from copy import deepcopy
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.property.product.board_model import Board
from tests.property.product.features import features_of
from tests.property.product.windows import DAY, HOUR

REGIONS = ("eu", "us")
FIRST_TIME = HOUR  # steps happen between 01:00 and 23:00, so never during a grace period


class RejectedError(Exception):
    """The agent must reject the step with one of these error codes."""


class NotApplicableError(Exception):
    """The step has no meaning in this state, and is left out."""


def require(condition):
    if not condition:
        raise NotApplicableError


class Backup(NamedTuple):
    """scores: by board and generation, what `Board.snapshot` returned."""

    region: str
    shards: int
    scores: dict


@dataclass
class Partition:
    """The region that is not at home continues with its own copy of the model.

    deliveries: for each entry that it has accepted, the function that counts it at home.
    """

    since: int
    island: Model
    deliveries: list = field(default_factory=list)


class Model:
    """The ring as the home region sees it. Steps go to that region, unless they name another.

    bans: pairs of a member and a board or family, or None for all boards.
    keys: by board, its own resets in a family, member and key, when an entry was first accepted.
    archive: by board and member, the key and actor of each acknowledged entry.
    merged_into: by guest, its user.
    profiles: by member, its display name, or None if that was deleted.
    named_guests: those that only 0.10.0 has merged, which leaves them their profiles.
    met: by board and member, the features that have acted on it.
    """

    def __init__(self, definitions, shards, *, is_old=False):
        self.now = FIRST_TIME
        self.boards = {each.name: Board(self, each) for each in definitions}
        self.former_boards = []
        self.bans, self.erased = set(), set()
        self.keys, self.merged_into, self.profiles = {}, {}, {}
        self.named_guests = set()
        self.archive = defaultdict(dict)
        self.backups, self.rewound_at = {}, {}
        self.home = REGIONS[0]
        self.partition, self.is_island = None, False
        self.shards = dict.fromkeys(REGIONS, shards)
        self.old_regions = set(REGIONS if is_old else ())
        self.is_retained_retry = False  # whether the last entry needs no time to be recognized
        self.disrupted_since = None
        self.met = defaultdict(set)

    @property
    def abroad(self):
        return next(region for region in REGIONS if region != self.home)

    @property
    def is_splitting(self):
        return len(set(self.shards.values())) > 1

    @property
    def is_whole(self):
        """Whether the regions can agree on final standings."""
        return not (self.partition or self.is_island or self.is_splitting)

    def view(self, region):
        """The model that a region's reads must match."""
        return self.partition.island if self.partition and region != self.home else self

    def board(self, name):
        require(name in self.boards)
        return self.boards[name]

    def may_have_profile(self, member):
        return member not in self.merged_into or member in self.named_guests

    def purge_guest_profiles(self):
        """An upgraded agent that purges any erased name deletes the profiles that 0.10.0 left."""
        if self.erased and self.old_regions != set(REGIONS):
            for guest in [*filter(self.profiles.get, self.named_guests)]:
                self.profiles[guest] = None
                self.named_guests.remove(guest)

    def check_not_erased(self, member, board=None):
        if member in self.erased and (board is None or board.definition.has_players):
            raise RejectedError("member_erased")

    def advance(self, now):
        is_new_day = now // DAY > self.now // DAY
        self.now = now
        if self.partition:
            self.partition.island.advance(now)
        if is_new_day:
            for board in self.boards.values():
                board.yesterday = self._ranks_to_keep(board)
                self._note_expiry(board)
            self.certify()

    def _ranks_to_keep(self, board):
        windows = board.windows_at(self.now)
        window = next((w for w in windows if w.name == board.definition.yesterday_window), None)
        if window is None or not self.is_whole:
            return None
        scores = {row.member: row.score for row in board.rows(window)}
        for member in scores:
            self.note("rank change", board.name, member)
        return self.now, scores

    def _note_expiry(self, board):
        for window in board.windows.values():
            for member in board.table(window).scores if board.has_expired(window) else ():
                self.note("retention", board.name, member)

    def certify(self):
        if self.is_whole:
            self.disrupted_since = None
            for board in self.boards.values():
                board.certify_closed_windows()

    def disconnect(self):
        island = deepcopy(self)
        island.home, island.is_island = self.abroad, True
        self.partition, self.disrupted_since = Partition(self.now, island), self.now

    def reconnect(self):
        deliveries, self.partition = self.partition.deliveries, None
        for deliver in deliveries:
            deliver()
        self.certify()

    def note_score(self, board, member):
        """Record that the features of a board's definition have acted on a member."""
        self.met[board, member] |= features_of(self.boards[board].definition)
        if max(self.shards.values()) > 1:
            self.note("shards", board, member)

    def note(self, feature, board=None, member=None):
        """Record that a feature has acted on the members that have had a score."""
        for (name, known_member), features in self.met.items():
            if board in (None, name) and member in (None, known_member):
                features.add(feature)
