"""The protocol by which agents agree on a window's final standings, and the cells that it uses.

Invariant: agents that certify a version together certify the same list, which never changes.

An agent publishes each step as a *mark*: a cell in `~marks` whose member is the window's space.

1. Close: it accepts no more entries for the window (retention_marks.py).
2. Settle: once it has all entries that the agents accepted before closing, it publishes the digest
   of its standings, and a new one whenever they change.
3. Freeze: once all digests are equal, it stores a copy, publishes its hash and keeps its digest.
4. Certify: once all agents have frozen the same digest and hash, it publishes the certificate.

A frozen agent thaws if an agent that has not frozen publishes another digest. That is safe, because
nobody can have certified without that agent's frozen mark. Live cells are still merged meanwhile,
so a certificate states that the agents had equal standings, not that these are of one instant.

In version 0 of a window with `certify_after`, the frozen mark is a *vote* instead: it contains the
proposed certificate, never thaws, and a majority of votes certifies (agent/finals/deadline.py).

An operator's *override* starts another version, without unreachable agents or with late entries.
The remaining agents repeat steps 2 to 4, and the previous version is served until they finish.
The override that ends a timed review excludes nobody, and is decided by votes as version 0 is.

The certificates of a board with `review` are *held*: the feed omits the window until an approval
mark exists. Marks are never deleted, so a released window stays released.

On a sharded ring only shard 0 has these cells, and its standings are those of all shards
(agent/finals/parts.py). Its overrides and certificates have the kinds w and W, because older
versions used o and Z for the rows of a single shard (agent/finals/conversion).

    d agent              (version, number, digest)                     number: counts up
    f agent              (version, number, `frozen_body`, `vote_body`, or empty: thawed)
    o version agent      (1, ms, `override_body`)
    Z version agent      (1, ms, `Certificate.packed`)
    Z version !agent     (1, 0, empty): that version omits this agent and lacks its entries
    Z version +          (1, ms, empty): this version and all later ones are released
    Z version *count     (1, ms, empty): an operator has settled a conflict that cannot be revised,
                         when the window had this many lists and omissions
    W version =          (1, ms, empty): since then, every shard has the entries of the agents that
                         this version excludes
    w 0 !                (1, 0, empty): the window's per-shard certificates have been converted
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from hashlib import blake2b
from typing import Literal, NamedTuple

import msgpack
import msgspec

from agent.boards.catalog import Board, BoardWindow, Catalog
from agent.boards.definition import Definition
from agent.boards.finals.rewards import Rewards
from agent.boards.finals.rows import SUM_MODULUS, Order
from agent.boards.score_encoding import ScoreEncoding
from agent.boards.score_format import INTEGERS, ScoreFormat
from agent.boards.windows.routing import CountedSeries
from agent.crdt import body
from agent.crdt.cell import Key, Value
from agent.crdt.slot import Kind, slot_of_name
from agent.crdt.space import MARKS_SPACE
from agent.durations import DURATION, parse_duration
from agent.errors import Refused
from agent.limits import BODY_BYTES_MAX

DIGEST_BYTES = 32
HASH_BYTES = 32
VERSION_BYTES = 4
OMITTED = "!"  # never part of an agent name
RETURNED = "="
APPROVED = "+"
SETTLED = "*"
BY_MAJORITY = "majority"
KNOWN_BYTES = 4  # of each hash that an override knew
KNOWN_MAX = 16
SHARDED_KINDS: dict[int, Kind] = {
    Kind.OVERRIDE: Kind.SHARDED_OVERRIDE,
    Kind.CERTIFICATE: Kind.SHARDED_CERTIFICATE,
}
FINAL_KINDS = frozenset({Kind.DIGEST, Kind.FROZEN, *SHARDED_KINDS, *SHARDED_KINDS.values()})
PASSING_KINDS = frozenset({Kind.DIGEST, Kind.FROZEN})
"""The kinds of cells that are deleted once the window is collected."""


def kind_in(shard: int | None, kind: Kind) -> Kind:
    """The kind under which a mark is stored in a shard; None stands for a ring without shards."""
    return kind if shard is None else SHARDED_KINDS.get(kind, kind)


class Said(NamedTuple):
    """A digest or a frozen mark; `said` is its body, and empty if its agent has thawed."""

    version: int
    number: int
    said: bytes


class Override(NamedTuple):
    """An operator's or the timer's override, which begins a new version without these agents.

    known: the prefixes of the hashes that were certified when it began, in hexadecimal. None if
        an older version wrote it.
    current_rules: whether the board's ties, bands and groupings replace the certified ones.
    by_majority: whether the window's `certify_after` applies to it.
    """

    version: int
    at_ms: int
    without: tuple[str, ...]
    reason: str
    by: str
    known: str | None = None
    current_rules: bool = False
    by_majority: bool = False


class Certificate(NamedTuple):
    """Identifies one version of a window's final standings.

    hash: of all rows in their order. members: the number of rows.
    agents: the required agents, or their number if the names do not fit into the cell.
    score_format: how to show the rows' scores, also after the board has changed.
    absent: the unreachable agents that a deadline excluded. None unless it was proposed as a vote.
    review: the board's option when the window was first certified.
    """

    version: int
    hash: bytes
    members: int
    agents: tuple[str, ...] | int
    score_format: ScoreFormat = INTEGERS
    absent: tuple[str, ...] | None = None
    review: str | None = None

    @property
    def identity(self) -> tuple[int, bytes]:
        """Its version and hash, which are equal in all certificates of one list."""
        return self.version, self.hash

    def packed(self, bytes_max: int = BODY_BYTES_MAX) -> bytes:
        """The body of its cell. Only the names in `absent` can make it exceed `bytes_max`."""
        score_format = None if self.score_format.plain else msgspec.to_builtins(self.score_format)
        # Older versions stored a shard's sort order in the fourth field.
        fields = [
            self.hash,
            self.members,
            self.agents,
            None,
            score_format,
            self.absent,
            self.review,
        ]
        while fields[-1] is None:
            fields.pop()
        data: bytes = msgpack.packb(fields)
        if len(data) > bytes_max and isinstance(self.agents, tuple):
            return self._replace(agents=len(self.agents)).packed(bytes_max)
        return data


def said_key(kind: Kind, space: bytes, agent: str) -> Key:
    """The cell of a digest or of a frozen mark."""
    assert kind in PASSING_KINDS, kind
    return (MARKS_SPACE, space, slot_of_name(kind, agent))


def versioned_key(kind: Kind, space: bytes, version: int, agent: str) -> Key:
    """The cell of an override or of a certificate."""
    assert kind in FINAL_KINDS - PASSING_KINDS, kind
    return (MARKS_SPACE, space, kind.to_bytes() + version.to_bytes(VERSION_BYTES) + agent.encode())


class FrozenCopy(NamedTuple):
    """What a frozen mark records for the certificate: the board or the ring may change before it.

    agents: as in a certificate. None on a ring without shards, where all of them have to freeze.
    """

    hash: bytes
    score_format: ScoreFormat = INTEGERS
    agents: tuple[str, ...] | int | None = None
    review: str | None = None


def frozen_body(digest: bytes, copy: FrozenCopy) -> bytes:
    """The body of a frozen mark: the digest, a map of the copy's other fields, and the hash."""
    fields = {} if copy.score_format.plain else msgspec.to_builtins(copy.score_format)
    if copy.agents is not None:
        fields["agents"] = copy.agents
    if copy.review is not None:
        fields["review"] = copy.review
    mark = digest + (msgspec.msgpack.encode(fields) if fields else b"") + copy.hash
    if len(mark) > BODY_BYTES_MAX and isinstance(copy.agents, tuple):
        return frozen_body(digest, copy._replace(agents=len(copy.agents)))
    return mark


def frozen_copy(mark: bytes) -> FrozenCopy:
    """Decode a `frozen_body`."""
    fields = body.unpack(mark[DIGEST_BYTES:-HASH_BYTES])
    agents = fields.pop("agents", None) if isinstance(fields, dict) else None
    review = fields.pop("review", None) if isinstance(fields, dict) else None
    named = _agents_in(agents) if isinstance(agents, list | int) else None
    return FrozenCopy(mark[-HASH_BYTES:], _format_in(fields), named, review)


def vote_body(digest: bytes, certificate: Certificate) -> bytes:
    """The body of a frozen mark that votes for a certificate."""
    proposal = certificate.packed(BODY_BYTES_MAX - DIGEST_BYTES - HASH_BYTES)
    return digest + proposal + certificate.hash


def vote_in(mark: bytes, version: int = 0) -> Certificate | None:
    """The certificate in a `vote_body`; None for any other frozen mark."""
    match content := body.unpack(mark[DIGEST_BYTES:-HASH_BYTES]):
        case [_, _, _, list(), *_]:
            return None  # an older version's vote for the rows of one shard
    return _certificate_in(version, content)


def override_body(
    without: Iterable[str],
    reason: str,
    by: str,
    known: str | None,
    current_rules: bool = False,
    by_majority: bool = False,
) -> bytes:
    """The body of an override's cell. Its empty list once held the versions of single shards.

    Raises:
        Malformed: it is too long.
    """
    fields: list[object] = [sorted(without), reason, by]
    if known is not None:
        fields += [[], known, *[True] * current_rules, *[BY_MAJORITY] * by_majority]
    return body.pack(fields, "without and reason", BODY_BYTES_MAX)


@dataclass(slots=True)
class Final:
    """All marks of one window; `take` adds a cell.

    digests, frozen: by agent.
    overrides, certificates: by (version, agent); a certificate comes with its agent's time in ms.
    omissions: (version, agent) for each agent with entries that a version omits.
    returns: by version, since when all shards have the entries of the agents that it excludes.
    approvals: by version, when it was approved or released by time.
    settled: the (version, `settlement`) of each conflict that an operator has settled.
    absent: the agents that this agent leaves out because the deadline has passed; not replicated.
    is_deleted: see `State.deletes_lists`. The certificates remain.
    """

    digests: dict[str, Said] = field(default_factory=dict)
    frozen: dict[str, Said] = field(default_factory=dict)
    overrides: dict[tuple[int, str], Override] = field(default_factory=dict)
    certificates: dict[tuple[int, str], tuple[int, Certificate]] = field(default_factory=dict)
    omissions: set[tuple[int, str]] = field(default_factory=set)
    returns: dict[int, int] = field(default_factory=dict)
    approvals: dict[int, int] = field(default_factory=dict)
    settled: set[tuple[int, str]] = field(default_factory=set)
    absent: tuple[str, ...] = ()
    is_deleted: bool = False

    def take(self, slot: bytes, value: Value) -> None:
        """Add a cell. Cells of other kinds and unreadable ones are ignored."""
        kind, major, minor = slot[0], value[0], value[1]
        if kind in PASSING_KINDS:
            name = slot[1:].decode(errors="replace")
            marks = self.digests if kind == Kind.DIGEST else self.frozen
            marks[name] = Said(major, minor, value[2])
            return
        if kind not in FINAL_KINDS or len(slot) <= 1 + VERSION_BYTES:
            return
        version = int.from_bytes(slot[1 : 1 + VERSION_BYTES])
        name = slot[1 + VERSION_BYTES :].decode(errors="replace")
        content = body.unpack(value[2])
        if kind in (Kind.OVERRIDE, Kind.SHARDED_OVERRIDE):
            match content:
                case [list(without), str(reason), str(by), *more]:
                    known = next((each for each in more if isinstance(each, str)), None)
                    names, flags = tuple(map(str, without)), more[2:]
                    terms = names, reason, by, known, True in flags, BY_MAJORITY in flags
                    self.overrides[version, name] = Override(version, minor, *terms)
        elif name.startswith(OMITTED):
            self.omissions.add((version, name.removeprefix(OMITTED)))
        elif name == APPROVED:
            self.approvals[version] = minor
        elif name.startswith(SETTLED):
            self.settled.add((version, name))
        elif name == RETURNED:
            self.returns[version] = minor
        elif (certificate := _certificate_in(version, content)) is not None:
            self.certificates[version, name] = (minor, certificate)

    @property
    def override(self) -> Override | None:
        """The override of the newest version; the greatest of concurrent ones."""
        return max(self.overrides.values(), default=None)

    @property
    def current_rules(self) -> bool:
        """Whether the newest version takes its rules from the board."""
        return self.override is not None and self.override.current_rules

    @property
    def allows_majority(self) -> bool:
        """Whether the window's `certify_after` applies to the newest version."""
        return self.override is None or self.override.by_majority

    @property
    def version(self) -> int:
        """The newest version, whether or not it is certified; 0 without an override."""
        return max((version for version, _ in self.overrides), default=0)

    @property
    def next_version(self) -> int:
        """The version that an override begins. A certificate may arrive before its override."""
        return 1 + max((version for version, _ in (*self.overrides, *self.certificates)), default=0)

    @property
    def in_force(self) -> Certificate | None:
        """The certificate of the newest version; the greatest, if they conflict."""
        return self.certificate()

    def certificate(self, version: int | None = None) -> Certificate | None:
        """The certificate of a version, by default the newest; the greatest, if they conflict."""
        certificates = [
            certificate
            for _, certificate in self.certificates.values()
            if version in (None, certificate.version)
        ]
        return max(certificates, default=None, key=lambda its: (its.identity, its.packed()))

    def is_released(self, version: int) -> bool:
        """Whether the feed lists a version. An approval does not release the versions before it."""
        return any(each <= version for each in self.approvals) or any(
            its.review is None for _, its in self.certificates.values()
        )

    @property
    def is_held(self) -> bool:
        """Whether the window is certified, and waits for its review."""
        current = self.in_force
        return current is not None and not (self.is_deleted or self.is_released(current.version))

    @property
    def review_ends_ms(self) -> int | None:
        """The deadline of a timed review, also after the release; None without one."""
        review = self.in_force and self.in_force.review
        if review is None or not DURATION.fullmatch(review):
            return None
        return min(ms for ms, _ in self.certificates.values()) + parse_duration(review, "review")

    @property
    def release_ms(self) -> int | None:
        """When the review of a held window ends; None if it is not held, or needs an approval."""
        return self.review_ends_ms if self.is_held else None

    @property
    def released_ms(self) -> int | None:
        """When a version was first both approved and certified; None if none is."""
        times = (
            max(approved_ms, certified_ms)
            for approved, approved_ms in self.approvals.items()
            for certified_ms, certificate in self.certificates.values()
            if certificate.version >= approved
        )
        return min(times, default=None)

    def review_of_next(self, board_window: BoardWindow) -> str | None:
        """The `review` of the next certificate. A revision keeps the window's."""
        return board_window.review if self.in_force is None else self.in_force.review

    @property
    def conflict(self) -> bool:
        """Whether the newest version competes with another list, or omits an agent with entries."""
        newest = self.in_force
        if newest is None:
            return False
        if any(version == newest.version for version, _ in self.omissions):
            return True
        return not all(self._replaces(newest, other) for other in self.lists)

    @property
    def settlement(self) -> str:
        """The name of the mark that settles the conflict. Any further evidence changes it."""
        return f"{SETTLED}{len(self.lists) + len(self.omissions)}"

    @property
    def has_unsettled_conflict(self) -> bool:
        """Whether a conflict still needs an operator."""
        newest = self.in_force
        if newest is None or self.is_deleted or not self.conflict:
            return False
        return (newest.version, self.settlement) not in self.settled

    def _replaces(self, newest: Certificate, other: Certificate) -> bool:
        """Whether an operator or an agent of the newest version knew of another list."""
        if other.hash == newest.hash:
            return True
        if other.version == newest.version:
            return False
        later = {
            key: each
            for key, each in self.overrides.items()
            if other.version < each.version <= newest.version
        }
        if not later or any(each.known is None for each in later.values()):
            return True  # not replicated yet, or written by an older version
        own = [each for each in later.values() if each.version == newest.version]
        prefix = other.hash[:KNOWN_BYTES].hex()
        if own and all(prefix in str(each.known) for each in own):
            return True
        # A concurrent override by an excluded agent is not the one that was certified.
        excluded = {name for each in own for name in each.without}
        if any(prefix in str(each.known) and by not in excluded for (_, by), each in later.items()):
            return True
        signers = {
            name
            for (_, name), (_, its) in self.certificates.items()
            if its.identity == other.identity
        }
        if isinstance(newest.agents, tuple):
            return not signers.isdisjoint(newest.agents)
        return not signers <= excluded

    @property
    def lists(self) -> list[Certificate]:
        """One certificate for each version and hash, newest first."""
        unique = {its.identity: its for _, (_, its) in sorted(self.certificates.items())}
        return [unique[key] for key in sorted(unique, reverse=True)]

    @property
    def kept_lists(self) -> list[Certificate]:
        """Those of `lists` that every agent should store."""
        return [] if self.is_deleted else self.lists

    @property
    def known(self) -> str:
        """What an override that begins now records as `known`."""
        return "".join(each.hash[:KNOWN_BYTES].hex() for each in self.lists[:KNOWN_MAX])

    def omits(self, certificate: Certificate, agent: str) -> bool:
        """Whether a certificate was made without an agent that no override or deadline excluded."""
        overrides = [
            each for each in self.overrides.values() if each.version == certificate.version
        ]
        if certificate.version and not overrides:
            return False  # the override has not been replicated here yet
        if any(agent in override.without for override in overrides):
            return False
        if agent in (certificate.absent or ()):
            return False
        if isinstance(certificate.agents, tuple):
            return agent not in certificate.agents
        if certificate.absent is not None:
            return False  # not all of the unnamed agents had to vote
        # The names did not fit into the certificate, but each of those agents froze its hash.
        signers = [
            name for name, mark in self.frozen.items() if mark.said.endswith(certificate.hash)
        ]
        return len(signers) >= certificate.agents and agent not in signers

    @property
    def hashes(self) -> frozenset[bytes]:
        """The hashes of all certified versions."""
        return frozenset(certificate.hash for _, certificate in self.certificates.values())

    def ended(self) -> Final:
        """The marks without uncertified overrides, which an expired window cannot complete."""
        newest = max((version for version, _ in self.certificates), default=0)
        overrides = {key: each for key, each in self.overrides.items() if key[0] <= newest}
        return replace(self, overrides=overrides) if self.certificates else self

    @property
    def excluded(self) -> tuple[str, ...]:
        """The agents that an override or a deadline excludes from the newest version."""
        certificate = self.in_force if self.certified_by(()) else None
        absent = self.absent if certificate is None else certificate.absent
        return absent or (self.override.without if self.override else ())

    def votes(self, agents: Iterable[str]) -> dict[str, bytes]:
        """The votes of these agents for the newest version."""
        marks = {name: self.said(Kind.FROZEN, name) for name in agents}
        return {name: mark for name, mark in marks.items() if mark and vote_in(mark)}

    def required(self, agents: Iterable[str]) -> list[str]:
        """The agents that have to agree, sorted; `agents` are those of the ring."""
        return sorted(set(agents) - set(self.excluded))

    def said(self, kind: Kind, agent: str) -> bytes | None:
        """The body of an agent's digest or frozen mark for the newest version, if it has one."""
        mark = (self.digests if kind == Kind.DIGEST else self.frozen).get(agent)
        return mark.said if mark is not None and mark.version == self.version else None

    def certified_by(self, agents: Iterable[str]) -> bool:
        """Whether the newest version is certified, and by at least these agents."""
        certificate = self.in_force
        if certificate is None or certificate.version < self.version:
            return False
        return all((certificate.version, name) in self.certificates for name in agents)

    @property
    def returned_ms(self) -> int:
        """When the last excluded agent returned and certified; 0 if none has."""
        times = (self.certificates.get((self.version, name), (0,))[0] for name in self.excluded)
        return max((*times, self.returns.get(self.version, 0)))

    def state(self, agent: str) -> Literal["settled", "frozen", "certified"] | None:
        """An agent's certification state as the API names it; None before its first digest."""
        if self.in_force is not None:
            return "certified"
        if self.said(Kind.FROZEN, agent):
            return "frozen"
        return None if self.said(Kind.DIGEST, agent) is None else "settled"


def final_of(slots: Iterable[tuple[bytes, Value]], shard: int | None = None) -> Final:
    """Decode a window's cells in `~marks`."""
    final, ignored = Final(), SHARDED_KINDS.values() if shard is None else SHARDED_KINDS.keys()
    for slot, value in slots:
        if slot[0] not in ignored:
            final.take(slot, value)
    return final


class Step(StrEnum):
    """An agent's next step towards final standings."""

    WAIT = "wait"  # for other agents
    SAY = "say"  # publish its digest
    COPY = "copy"  # its standings: all digests are equal
    FREEZE = "freeze"  # publish the hash of its copy
    THAW = "thaw"  # an agent that has not frozen has another digest
    CERTIFY = "certify"  # all agents have frozen the same digest
    FETCH = "fetch"  # the rows of a certificate
    ADOPT = "adopt"  # a peer's certificate, once its rows are stored
    DONE = "done"


def next_step(
    final: Final,
    agent: str,
    agents: Collection[str],
    digest: bytes | None,
    hashes: Mapping[bytes, bytes],
    stored: Collection[bytes],
) -> Step:
    """An agent's next step in the unanimous protocol.

    Args:
        agents: the ring's agents, without removed ones.
        digest: the `content_digest` of this agent's standings; None until it is settled and summed.
        hashes: by digest, the hash of the copy that this agent made of it.
        stored: the hashes of this agent's complete lists.
    """
    certificate = final.in_force
    if certificate is not None and certificate.version >= final.version:
        if certificate.hash not in stored:
            return Step.FETCH
        return Step.DONE if (certificate.version, agent) in final.certificates else Step.ADOPT
    required = final.required(agents)
    if agent not in required:
        return Step.WAIT
    mine = final.said(Kind.FROZEN, agent)
    if mine:
        return _frozen(final, mine, required, stored)
    if digest is None:
        return Step.WAIT
    if final.said(Kind.DIGEST, agent) != digest:
        return Step.SAY
    if any(final.said(Kind.DIGEST, name) != digest for name in required):
        return Step.WAIT
    return Step.FREEZE if hashes.get(digest) in stored else Step.COPY


def _frozen(final: Final, mine: bytes, required: list[str], stored: Collection[bytes]) -> Step:
    digest, hash_ = mine[:DIGEST_BYTES], mine[-HASH_BYTES:]
    if hash_ not in stored:
        return Step.THAW  # a restore has lost the copy
    for name in required:
        other = final.said(Kind.DIGEST, name)
        if final.said(Kind.FROZEN, name) != mine and other not in (None, digest):
            return Step.THAW
    if all(final.said(Kind.FROZEN, name) == mine for name in required):
        return Step.CERTIFY
    return Step.WAIT


def order_of(encoding: ScoreEncoding) -> Order:
    """What orders standings with this encoding."""
    return encoding.ties, encoding.low, encoding.b, encoding.epoch_ms, encoding.tick_ms


def rewards_in(definition: Definition) -> Rewards | None:
    """The bands and groupings to certify; None if the board has neither."""
    if not definition.bands and not definition.groups:
        return None
    groupings = sorted(definition.groups or (), key=lambda grouping: grouping.name)
    leagues = {each.name: league for each in groupings if (league := definition.league(each))}
    bands = {each.name: each.bands or () for each in groupings}
    return Rewards(definition.bands or (), bands, leagues or msgspec.UNSET)


def _certificate_in(version: int, content: object) -> Certificate | None:
    match content:
        case [bytes(hash_), int(members), list() | int() as agents, *more] if 0 <= members < 2**53:
            score_format, absent = _format_in(*more[1:2]), _absent_in(more)
            review = next((each for each in more[3:4] if isinstance(each, str)), None)
            named = _agents_in(agents)
            return Certificate(version, hash_, members, named, score_format, absent, review)
    return None


def _agents_in(agents: list[object] | int) -> tuple[str, ...] | int:
    return agents if isinstance(agents, int) else tuple(map(str, agents))


def _absent_in(more: list[object]) -> tuple[str, ...] | None:
    match more:
        case [_, _, list(absent), *_]:
            return tuple(map(str, absent))
    return None


def _format_in(fields: object = None) -> ScoreFormat:
    try:
        return msgspec.convert(fields, ScoreFormat).checked() if fields else INTEGERS
    except (ValueError, Refused):
        return INTEGERS


def certifiable(board_window: BoardWindow) -> bool:
    """Whether a window gets final standings: its series does, and it is no imported history."""
    board, counted = board_window.board, board_window.counted
    return certifies(board, counted) and not counted.is_past(board_window.window)


def certifies(board: Board, counted: CountedSeries) -> bool:
    """Whether a series gets final standings: its windows end, and their members have standings."""
    if board.scoring.sketched or not counted.shown:
        return False
    return not counted.series.endless and counted.series.certify


def shared_series(catalog: Catalog, name: str = "") -> set[bytes]:
    """The series of one or all boards that can get final standings, whatever their `certify`.

    Every shard closes them even without cells, and shard 0 decides when their windows expire.
    """
    return {
        counted.marks
        for board in ([catalog.find(name)] if name else catalog)
        if board and board.definition and not board.scoring.sketched
        for counted in board.counted
        if counted.shown and not counted.series.endless
    }


def content_digest(  # noqa: PLR0913 -- everything that a list depends on
    version: int,
    required: Iterable[str],
    encoding: ScoreEncoding,
    key: bytes,
    hidden: int,
    total: int,
    rewards: Rewards | None = None,
    *,
    is_sharded: bool = False,
    base: tuple[bytes, bool] | None = None,
    review: str | None = None,
    has_exact_ties: bool = False,
) -> bytes:
    """The 32-byte digest of everything that a list depends on.

    Args:
        encoding: determines the order of the rows.
        key: for hashing the names in the rows.
        hidden: the sum of the digests of the window's banned members (bans.py).
        total: the sum of the standings' digests (rows.py).
        is_sharded: the same rows then have another hash than before the first split.
        base: of a revision, the hash of the list that it replaces, and its `current_rules`.
        has_exact_ties: new orders are those of `encoding.exact()`.
    """
    order = order_of(encoding)
    fields = [version, sorted(required), order, key, _bytes(hidden), _bytes(total)]
    if rewards is not None:
        fields.append(rewards.packed())
    if is_sharded:
        fields.append(True)
    if review is not None:
        fields.append(review)
    if base is not None:
        fields.append((*base, True))  # the constants are part of stored digests
    elif hidden and rewards is not None and rewards.leagues:
        fields.append(())
    if has_exact_ties and encoding.is_coarse:
        fields.append(order_of(encoding.exact()))
    return blake2b(msgpack.packb(fields), digest_size=DIGEST_BYTES).digest()


def _bytes(total: int) -> bytes:
    return (total % SUM_MODULUS).to_bytes(32)
