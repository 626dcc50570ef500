"""Probes for orchestrators and monitoring: liveness, readiness and metrics."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from agent.api.call import Call, RankCall
from agent.api.http.response import Response
from agent.api.metrics import merge_expositions
from agent.errors import Malformed
from agent.region.shard_client import ShardCall
from agent.service.admin.readiness import ask_local_shards, why_not_ready
from agent.service.services import Services

SHARD_METRICS = ShardCall("metrics", None, str, is_read=True)


class HealthAnswer(msgspec.Struct):
    """The result of the liveness check."""

    status: str


class ReadyAnswer(msgspec.Struct):
    """The result of the readiness check. `reasons` explains a failure."""

    ready: bool
    reasons: list[str]


async def health(_call: RankCall) -> HealthAnswer:
    """Check liveness."""
    return HealthAnswer("ok")


async def ready(call: Call) -> Response:
    """Check readiness.

    Returns 503 with the reasons if the agent is not ready. Unreachable peers do not affect
    readiness. This route is unauthenticated, so the reasons omit paths, and addresses other than
    the seeds that an empty agent waits for; see GET /v1/ring for details.
    """
    reasons = await why_not_ready(call.services, ready_for(call), _selected_shards(call))
    return readiness_response(call, reasons)


def ready_for(call: RankCall) -> str:
    """What a readiness check requires to be available: "writes", "reads" or "ranks"."""
    served: str = call.query["for"]
    if served not in ("writes", "reads", "ranks", "current"):
        raise Malformed(
            f"for: expected 'writes', 'reads', 'ranks' or 'current', got {served[:20]!r}"
        )
    return "ranks" if served == "current" else served


def readiness_response(call: RankCall, reasons: list[str]) -> Response:
    """The response to a readiness check. `for=current` adds the stale shards to `reasons`."""
    if call.query["for"] == "current":
        stale = call.frontend.staleness.shards
        reasons = [*reasons, *(f"ranks: shard {shard} is stale" for shard in stale)]
    return call.answer(ReadyAnswer(not reasons, reasons), 503 if reasons else 200)


async def metrics(call: Call) -> Response:
    """Get metrics in the Prometheus text format.

    With `shard`, every sample has a `shard` label, and `tallyring_shard_up` is 0 for a shard that
    does not respond. The machine's first shard includes the processes of `agent.readers`, with a
    `process` label.
    """
    if shards := _selected_shards(call):
        texts = await ask_local_shards(call.services, shards, SHARD_METRICS, None)
        text = merge_expositions(texts, "shard")
    else:
        text = await _exposition(call.services, None)
    return Response(text.encode(), CONTENT_TYPE_LATEST)


def _selected_shards(call: Call) -> Sequence[int]:
    shards, selection = call.services.shards, call.query["shard"]
    if selection is None:
        return ()
    return shards.local if selection == "all" else [shards.parse_local(selection)]


@SHARD_METRICS
async def _exposition(services: Services, _request: None) -> str:
    text = generate_latest(services.registry).decode()
    if services.readers is None or services.shards.own != services.shards.local[0]:
        return text
    return merge_expositions(services.readers.metrics.texts(), "process", text)
