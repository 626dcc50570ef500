"""Combines the shards' certificates into final standings that are whole or absent.

Each shard is certified, proven empty in the whole ring, or unknown. Unknown is never empty.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple, TypeVar

import msgspec

from agent.boards.final_rewards import Rewards
from agent.boards.final_rows import hash_of_shards
from agent.errors import NotFound, Refused
from agent.finals.changes import Revision
from agent.finals.emptiness import EmptyQuery, unproven_agents
from agent.finals.steps import gets_final, is_closed
from agent.region.shard_client import Failure, ShardCall
from agent.replica import features
from agent.service.finals.certificates import (
    CertificateAnswer,
    PendingFinal,
    certificate_answer,
    merged_certificate,
    pending_of,
)
from agent.service.finals.copy_reads import rewards_of
from agent.service.finals.lookup import FinalName, check_held, find_named, not_certified
from agent.service.services import Services
from agent.store.finals import final_in

Request = TypeVar("Request")
Result = TypeVar("Result")


class ShardFinal(msgspec.Struct):
    """What one shard knows of a window.

    space: empty if the shard cannot locate the window.
    is_closed: whether this agent has closed the window.
    certificates: by version. started: by version, the `versions` of its overrides.
    is_upgraded: whether all of its agents have the feature `shard_finals`.
    certified_ms: when the first agent certified it.
    regions: the region of each agent. active: those that were not removed.
    problem: why there is no certificate.
    is_voted: whether version 0 was proposed as a vote, which even an empty shard may cast.
    is_empty: whether the shard is proven to have no entries in the whole ring.
    conflict: whether its own certificates contradict each other.
    rewards: by version, if it has any. unreadable: by version, why its rows cannot be read.
    revision: of the shard's certificates before they were read.
    """

    space: bytes = b""
    has_entries: bool = False
    is_closed: bool = False
    certificates: dict[int, CertificateAnswer] = {}
    started: list[tuple[int, tuple[int, ...]]] = []
    is_upgraded: bool = False
    certified_ms: int | None = None
    regions: dict[str, str] = {}
    active: list[str] = []
    pending: PendingFinal | None = None
    problem: Failure | None = None
    is_empty: bool = False
    is_voted: bool = False
    conflict: bool = False
    rewards: dict[int, Rewards] = {}
    unreadable: dict[int, Failure] = {}
    revision: Revision | None = None

    @property
    def version(self) -> int:
        """The newest version that is certified or started."""
        return max((*self.certificates, *dict(self.started)), default=0)

    def lists_shards(self, version: int) -> bool:
        """Whether an override of this version names the version of each shard."""
        return any(number == version and versions for number, versions in self.started)

    def covers_empty_shards(self, version: int) -> bool:
        """Whether a shard that is empty without the excluded agents certifies this version too."""
        return self.lists_shards(version) if version else self.is_voted


class Whole(NamedTuple):
    """One version of the final standings; a part is None for a shard that is proven empty.

    hashes: what each shard contributes to the combined hash.
    """

    certificate: CertificateAnswer
    parts: list[CertificateAnswer | None]
    hashes: list[str | None]


SHARD_FINALS: ShardCall[list[FinalName], list[ShardFinal]]
SHARD_FINALS = ShardCall("finals", list[FinalName], list[ShardFinal])
SHARD_EMPTY: ShardCall[list[EmptyQuery], list[bool]]
SHARD_EMPTY = ShardCall("empty", list[EmptyQuery], list[bool])


async def ask_shard(
    services: Services, shard: int, call: ShardCall[Request, Result], request: Request
) -> Result:
    """Make a call to any shard, including this one. Raises `busy` if it does not respond."""
    if shard == services.shards.own:
        return await call.ask_local(services, shard, request)
    return await call.ask(services.shards, shard, request)


@SHARD_FINALS
async def _describe(services: Services, names: list[FinalName]) -> list[ShardFinal]:
    return [await _describe_one(services, name) for name in names]


async def _describe_one(services: Services, name: FinalName) -> ShardFinal:
    revision = services.certifier.changes.revision
    try:
        requested = await find_named(services, name)
    except NotFound as error:
        return ShardFinal(problem=Failure.of(error), revision=revision)
    final, state = requested.final, services.queue.state
    if not gets_final(requested.space, state):
        final = final.ended()
    certificates = {
        version: certificate
        for version, _ in final.certificates
        if (certificate := final.certificate(version)) is not None
    }
    rewards, unreadable = {}, {}
    for version, certificate in certificates.items():
        try:
            check_held(requested, certificate)
            if certified := await rewards_of(services, requested.held[certificate.hash]):
                rewards[version] = certified
        except Refused as error:
            unreadable[version] = Failure.of(error)
    return ShardFinal(
        space=requested.space,
        has_entries=not requested.empty,
        is_closed=is_closed(requested.space, state.agent, state),
        certificates={
            version: certificate_answer(final, certificate)
            for version, certificate in certificates.items()
        },
        started=[(each.version, each.versions) for each in final.overrides.values()],
        is_upgraded=not state.ring.agents_lacking(features.SHARD_FINALS),
        certified_ms=min((ms for ms, _ in final.certificates.values()), default=None),
        regions={agent.name: agent.region for agent in state.ring.agents.values()},
        active=state.ring.names(),
        pending=pending_of(state, requested.space, final),
        problem=None if final.certificates else Failure.of(not_certified(services, requested)),
        is_voted=(first := final.certificate(0)) is not None and first.absent is not None,
        conflict=final.conflict,
        rewards=rewards,
        unreadable=unreadable,
        revision=revision,
    )


@SHARD_EMPTY
async def _are_empty(services: Services, queries: list[EmptyQuery]) -> list[bool]:
    return [await _is_empty(services, query) for query in queries]


async def _is_empty(services: Services, query: EmptyQuery) -> bool:
    space, certified_ms, now_ms = query.space, query.certified_ms, services.now_ms()
    manual_clock = services.clock is not None
    if certified_ms is not None and manual_clock:
        # A manual clock's times cannot be compared with replication times.
        certified_ms = services.certifier.first_read_ms.setdefault(space, now_ms)
    if certified_ms is not None and certified_ms > now_ms:
        certified_ms = None  # this machine's clock is behind, so the window may be open here
    # The state is taken first, so the snapshot has everything that its version vector covers.
    state, seeds = services.queue.state, services.peers.awaited_seeds()
    query = query._replace(certified_ms=certified_ms)
    if unproven_agents(query, state, seeds, manual_clock=manual_clock):
        return False
    has_cells, final = await services.readers.read(
        lambda snapshot: (space in snapshot.spaces_of(space), final_in(snapshot, space))
    )
    is_certifying = final.digests or services.certifier.is_pending(space)
    if is_certifying and gets_final(space, state):
        return False
    return not (has_cells or final.certificates or final.discarded)


async def finals_of_shards(
    services: Services, names: Sequence[FinalName]
) -> list[list[ShardFinal]]:
    """For each window, what every shard knows of it. Raises `busy` if a shard does not respond."""
    shards = range(services.shards.count)
    by_shard = await asyncio.gather(
        *(ask_shard(services, shard, SHARD_FINALS, list(names)) for shard in shards)
    )
    windows = [list(parts) for parts in zip(*by_shard, strict=True)]

    async def prove(shard: int) -> None:
        unknown = [
            (parts[shard], query)
            for parts in windows
            if not parts[shard].certificates and (query := _empty_query(parts)) is not None
        ]
        if not unknown:
            return
        queries = [query for _, query in unknown]
        results = await ask_shard(services, shard, SHARD_EMPTY, queries)
        for (part, _), is_empty in zip(unknown, results, strict=True):
            part.is_empty = is_empty

    await asyncio.gather(*map(prove, shards))
    return windows


def _empty_query(parts: Sequence[ShardFinal]) -> EmptyQuery | None:
    for part in parts:
        if part.certificates:
            first = min(part.certificates)
            without = () if part.covers_empty_shards(first) else part.certificates[first].without
            agents = part.certificates[first].agents
            names = agents if isinstance(agents, list) else ()
            certifiers = tuple((name, part.regions[name]) for name in part.active if name in names)
            return EmptyQuery(part.space, part.certified_ms, certifiers, tuple(without))
    return next((EmptyQuery(part.space) for part in parts if part.space), None)


def whole_versions(parts: Sequence[ShardFinal]) -> dict[int, Whole]:
    """The versions for which no shard is unknown, newest first."""
    wholes: dict[int, Whole] = {}
    if len({part.space for part in parts if part.certificates}) > 1:
        return wholes
    for version in sorted({each for part in parts for each in part.certificates}, reverse=True):
        chosen = [_certificate_at(parts, shard, version) for shard in range(len(parts))]
        if all(each or part.is_empty for each, part in zip(chosen, parts, strict=True)):
            hashes = list(map(_hash_of, parts, chosen))
            combined = hash_of_shards(bytes.fromhex(each) if each else None for each in hashes)
            only = chosen[0] if len(parts) == 1 else None
            wholes[version] = Whole(only or merged_certificate(chosen, combined), chosen, hashes)
    return wholes


def rewards_of_rows(parts: Sequence[ShardFinal], whole: Whole) -> list[Rewards | None]:
    """The rewards of each shard that has rows, or of all certified shards if none has any."""
    return [
        part.rewards.get(certificate.version)
        for part, certificate in zip(parts, whole.parts, strict=True)
        if certificate is not None
        and (certificate.members or not whole.certificate.members)
        and certificate.version not in part.unreadable
    ]


def has_conflict(parts: Sequence[ShardFinal], whole: Whole) -> bool:
    """Whether the shards were certified with different orders, bands, groupings or regions."""
    orders = {part.order for part in whole.parts if part and part.members and part.order}
    rewards = rewards_of_rows(parts, whole)
    differ = len(orders) > 1 or any(each != rewards[0] for each in rewards)
    return differ or _gained_region(parts, whole)


def _gained_region(parts: Sequence[ShardFinal], whole: Whole) -> bool:
    """Whether a shard was certified with a region that an earlier shard did not know.

    It may have been proven empty before that region joined, and the combined hash has changed.
    """
    certified = [
        (part.certified_ms or 0, {part.regions.get(name) for name in certificate.agents})
        for part, certificate in zip(parts, whole.parts, strict=True)
        if certificate and certificate.mode == "unanimous" and isinstance(certificate.agents, list)
    ]
    certified.sort(key=lambda each: (each[0], len(each[1])))
    return whole.certificate.version == 0 and any(
        regions - certified[0][1] - {None} for _, regions in certified
    )


def _certificate_at(
    parts: Sequence[ShardFinal], shard: int, version: int
) -> CertificateAnswer | None:
    """A shard's part of a version: the newest that it is known to have started, once certified."""
    own = parts[shard]
    listed = (
        versions[shard % len(versions)]  # the ring may have been split since
        for part in parts
        for number, versions in part.started
        if versions and number <= version
    )
    known = (*own.certificates, *dict(own.started), *listed)
    return own.certificates.get(max((each for each in known if each <= version), default=0))


def _hash_of(part: ShardFinal, certificate: CertificateAnswer | None) -> str | None:
    """None for a shard without rows, except in certificates that older agents hash otherwise."""
    if certificate is None or (
        not certificate.members and part.covers_empty_shards(certificate.version)
    ):
        return None
    return certificate.hash


def whole_final(name: FinalName, parts: Sequence[ShardFinal], version: int | None) -> Whole:
    """One version, by default the newest whole one; or raise the reason why it is absent."""
    wholes = whole_versions(parts)
    if wholes:
        whole = wholes.get(max(wholes) if version is None else version)
        if whole is None:
            versions = ", ".join(map(str, sorted(wholes)))
            raise NotFound(
                "not_certified",
                f"version: {version} of {name.window} is not certified; certified: {versions}",
            )
        return whole
    if not any(part.certificates for part in parts):
        problem = max(parts, key=lambda part: (part.has_entries, bool(part.space))).problem
        assert problem is not None
        raise problem.error()
    unknown = [
        str(shard)
        for shard, part in enumerate(parts)
        if part.pending or not (part.certificates or part.is_empty)
    ]
    raise NotFound(
        "not_certified",
        f"{name.window} is certified in only some shards; neither certified nor proven empty:"
        f" {', '.join(unknown)}",
        hint="GET /v1/ring shows unreachable agents and seeds, and `shard` what a shard is waiting"
        " for; a reset or retirement abandons pending final standings",
    )
