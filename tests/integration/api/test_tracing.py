"""Traces reach a collector, join both sides of a call, and cost nothing where none are wanted."""

from __future__ import annotations

import multiprocessing
import sys
from collections.abc import AsyncIterator

import aiohttp
import pytest
from aiohttp import web
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span
from structlog.testing import capture_logs

from agent.node import TRACES_TO, start_tracing
from cluster.local_ring import agent
from cluster.local_ring.ring import LocalRing
from tests.waiting import eventually

Spans = list[tuple[str, Span]]
TRACE, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
COUNT = "POST /v1/counters/{name}"


@pytest.fixture
async def spans(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Spans]:
    """The (agent, span) that a collector got; processes that start from now on send to it."""
    received: Spans = []

    async def receive(request: web.BaseRequest) -> web.Response:
        sent = ExportTraceServiceRequest.FromString(await request.read())
        for each in sent.resource_spans:
            about = {item.key: item.value.string_value for item in each.resource.attributes}
            assert about["service.name"] == "scores"
            name = about["service.instance.id"]
            received.extend((name, span) for scope in each.scope_spans for span in scope.spans)
        return web.Response(body=b"", content_type="application/x-protobuf")

    runner = web.ServerRunner(web.Server(receive))
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{runner.addresses[0][1]}")
    monkeypatch.setenv("OTEL_SERVICE_NAME", "scores")
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "100")
    monkeypatch.setattr(agent, "_server", multiprocessing.get_context("spawn"))  # new environment
    yield received
    await runner.cleanup()


def _of_kind(spans: Spans, name: str, kind: Span.SpanKind.ValueType) -> Spans:
    return [(by, span) for by, span in spans if span.kind == kind and span.name == name]


@pytest.mark.slow
async def test_requests_and_calls_to_peers_are_traced(
    spans: Spans, session: aiohttp.ClientSession
) -> None:
    async with LocalRing(("eu", "us")) as ring:
        url = f"{ring['eu'].url}/v1/counters/secret-name"
        headers = {"traceparent": f"00-{TRACE}-{PARENT}-01"}
        async with session.post(url, json={"by": 1}, headers=headers) as response:
            assert response.status == 200

        def joined() -> bool:
            """Whether the client's request is there, and a call with its request at a peer."""
            calls = {
                (span.trace_id, span.span_id): by
                for by, span in _of_kind(spans, "exchange", Span.SPAN_KIND_CLIENT)
            }
            served = _of_kind(spans, "POST /v1/peer", Span.SPAN_KIND_SERVER)
            return bool(_of_kind(spans, COUNT, Span.SPAN_KIND_SERVER)) and any(
                calls.get((span.trace_id, span.parent_span_id), by) != by for by, span in served
            )

        await eventually(joined)
    ((by, span),) = _of_kind(spans, COUNT, Span.SPAN_KIND_SERVER)
    assert (by, span.trace_id.hex(), span.parent_span_id.hex()) == ("eu", TRACE, PARENT)
    assert 0 < span.end_time_unix_nano - span.start_time_unix_nano < 60e9
    about = {item.key: item.value for item in span.attributes}
    assert about["http.response.status_code"].int_value == 200
    assert "secret-name" not in str(spans)


def test_without_a_collector_there_are_no_traces(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in TRACES_TO:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setitem(sys.modules, "agent.host.tracing", None)  # it is not asked for
    with capture_logs() as logs:
        assert start_tracing("eu") is None
    assert logs == []


def test_missing_tracing_extra_disables_traces_and_is_logged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(TRACES_TO[0], "http://127.0.0.1:9")
    monkeypatch.setitem(sys.modules, "agent.host.tracing", None)
    with capture_logs() as logs:
        assert start_tracing("eu") is None
    assert [line["event"] for line in logs] == ["no_traces"]
