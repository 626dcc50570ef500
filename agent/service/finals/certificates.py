"""Certificates of finals, as answers show them: versions, agents that agreed, times.

Those of a window's shards are merged into one.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.finals import Certificate, Final, Order, Override
from agent.boards.score_format import ScoreFormat
from agent.crdt.total import NEVER_MS
from agent.entry import rfc3339
from agent.finals.steps import waits
from agent.replica.state import State
from agent.service.answers import answer_from, time_text

Mode = Literal["unanimous", "override", "deadline"]
_NO_OVERRIDE = Override(0, NEVER_MS, (), "", "")


class CertificateAnswer(msgspec.Struct):
    """One certified version of a window's final standings.

    mode: `unanimous`; `deadline` if a majority certified it after the window's `certify_after`; or
        `override` if an operator started this version.
    without: the agents that the deadline or the override excluded.
    reason, by, began_at: an override's reason, token name and time.
    members: the number of rows.
    agents: the agents required to agree, or their count if the names are too long to store.
    certified_at: when each agent certified or adopted this version.
    order: the sort parameters for merging shards; present only for a single shard.
    score_format: the board's decimals or columns, if it had any.
    """

    version: int
    hash: str
    mode: Mode
    members: int
    agents: list[str] | int
    without: list[str]
    reason: str
    by: str
    began_at: str | None
    certified_at: dict[str, str]
    order: Order | UnsetType = UNSET
    score_format: ScoreFormat | UnsetType = UNSET


class PendingFinal(msgspec.Struct):
    """A version awaiting certification, and the agents it is waiting for."""

    version: int
    without: list[str]
    reason: str
    by: str
    began_at: str
    waits_for: list[str]


def certificate_answer(final: Final, certificate: Certificate) -> CertificateAnswer:
    """A certificate as answers show it."""
    begun = [each for (number, _), each in final.overrides.items() if number == certificate.version]
    override = max(begun, default=_NO_OVERRIDE)
    return answer_from(
        CertificateAnswer,
        certificate,
        hash=certificate.hash.hex(),
        mode="override"
        if certificate.version
        else "deadline"
        if certificate.absent
        else "unanimous",
        without=certificate.absent or override.without,
        reason=override.reason,
        by=override.by,
        began_at=time_text(override.at_ms),
        order=certificate.order or UNSET,
        score_format=UNSET if certificate.score_format.plain else certificate.score_format,
        certified_at={
            agent: rfc3339(ms)
            for (_, agent), (ms, other) in sorted(final.certificates.items())
            if (other.version, other.hash) == (certificate.version, certificate.hash)
        },
    )


def history_of(final: Final, shown: Certificate) -> list[CertificateAnswer]:
    """The other certified versions, newest first; both versions of a conflict."""
    others = {
        certificate[:2]: certificate
        for _, certificate in final.certificates.values()
        if certificate[:2] != shown[:2]
    }
    return [certificate_answer(final, others[key]) for key in sorted(others, reverse=True)]


def pending_of(state: State, space: bytes, final: Final) -> PendingFinal | None:
    """The version that an override began and that is not certified yet."""
    override = final.override
    certificate = final.in_force
    if override is None or (certificate is not None and certificate.version >= final.version):
        return None
    return answer_from(
        PendingFinal,
        override,
        began_at=rfc3339(override.at_ms),
        waits_for=waits(space, final, state).agents,
    )


def merged_certificate(
    parts: Sequence[CertificateAnswer | None], combined_hash: bytes
) -> CertificateAnswer:
    """The certificate over those of all shards; None for one in which nothing was counted.

    An agent has certified it once all of its shards have.
    """
    known = [part for part in parts if part is not None]
    newest = max(known, key=lambda part: (part.version, part.began_at or "", bool(part.without)))
    names = [part.agents for part in known if isinstance(part.agents, list)]
    # An empty shard that has expired stays at its version, but excludes nobody's entries.
    exclusions = [part.without for part in known if part.members or part.version == newest.version]
    everywhere = set.intersection(*(set(part.certified_at) for part in known))
    return msgspec.structs.replace(
        newest,
        order=UNSET,
        hash=combined_hash.hex(),
        members=sum(part.members for part in known),
        agents=sorted({*chain(*names)}) if len(names) == len(known) else newest.agents,
        without=sorted({*chain(*exclusions)}),
        certified_at={
            name: max(part.certified_at[name] for part in known) for name in sorted(everywhere)
        },
    )
