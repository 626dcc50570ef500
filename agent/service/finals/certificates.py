"""Certificates of finals, as answers show them: versions, agents that agreed, times."""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.finals.protocol import Certificate, Final, Override
from agent.boards.finals.rows import Order
from agent.boards.score_format import ScoreFormat
from agent.crdt.total import NEVER_MS
from agent.entry import rfc3339
from agent.finals.progress import CertificationProgress
from agent.service.answers import answer_from, time_text
from agent.service.dispatch import Context
from agent.service.tokens import Token

Mode = Literal["unanimous", "override", "deadline"]
_NO_OVERRIDE = Override(0, NEVER_MS, (), "", "")


class CertificateAnswer(msgspec.Struct):
    """One certified version of a window's final standings.

    mode: `unanimous`; `deadline` if a majority certified it after the window's `certify_after`; or
        `override` if an operator or the end of a timed review started this version.
    revision: whether it was started to replace a certified version. Its `mode` is `override`.
    without: the agents that the deadline or the override excluded.
    reason, by, began_at: an override's reason, token name and time. The first two are empty without
        the `admin` scope.
    members: the number of rows.
    agents: the agents required to agree, or their count if the names are too long to store.
    certified_at: when each agent certified or adopted this version.
    order: the sort parameters; present only if `shard` was requested on a sharded ring.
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
    revision: bool = False
    order: Order | UnsetType = UNSET
    score_format: ScoreFormat | UnsetType = UNSET


class PendingFinal(msgspec.Struct):
    """A version awaiting certification, and the agents it is waiting for.

    progress: present while this agent's own work on it takes a while.
    """

    version: int
    without: list[str]
    reason: str
    by: str
    began_at: str
    waits_for: list[str]
    progress: CertificationProgress | UnsetType = UNSET


def certificate_answer(
    final: Final, certificate: Certificate, caller: Token | None = None
) -> CertificateAnswer:
    """A certificate as responses show it. Without a caller, `reason` and `by` are empty."""
    begun = [each for (number, _), each in final.overrides.items() if number == certificate.version]
    agents = certificate.agents if isinstance(certificate.agents, tuple) else ()
    # Versions that an older agent began keep the header that was signed for them.
    followed = [
        each for each in begun if each.known is not None and {*each.without}.isdisjoint(agents)
    ]
    override = max(followed or begun, default=_NO_OVERRIDE)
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
        reason=caller.private(override.reason) if caller else "",
        by=caller.private(override.by) if caller else "",
        began_at=time_text(override.at_ms),
        revision=_is_revision(final, certificate, override),
        order=UNSET,
        score_format=UNSET if certificate.score_format.plain else certificate.score_format,
        certified_at={
            agent: rfc3339(ms)
            for (_, agent), (ms, other) in sorted(final.certificates.items())
            if (other.version, other.hash) == (certificate.version, certificate.hash)
        },
    )


def _is_revision(final: Final, certificate: Certificate, override: Override) -> bool:
    if override.known is not None:
        return bool(override.known)
    # Its override has not been replicated here yet, or an older agent wrote it.
    return any(version < certificate.version for version, _ in final.certificates)


def history_of(final: Final, shown: Certificate, caller: Token) -> list[CertificateAnswer]:
    """The other certified versions, newest first; both versions of a conflict."""
    return [
        certificate_answer(final, each, caller) for each in final.lists if each[:2] != shown[:2]
    ]


def pending_of(context: Context, space: bytes, final: Final) -> PendingFinal | None:
    """The version that an override began and that is not certified yet."""
    override = final.override
    if override is None or final.certified_by(()):
        return None
    return answer_from(
        PendingFinal,
        override,
        reason=context.caller.private(override.reason),
        by=context.caller.private(override.by),
        began_at=rfc3339(override.at_ms),
        waits_for=context.services.certifier.waits_for(space, final),
        progress=context.services.certifier.progress(space) or UNSET,
    )
