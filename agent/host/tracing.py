"""OpenTelemetry traces: a span for each request, and one for each call to a peer.

Only `start_tracing` in agent/node.py imports this module, as its libraries are optional.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from aiohttp import web
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import SpanKind
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator


class Tracing:
    """Makes an agent's spans and sends them, as the variables OTEL_... say.

    A call to a peer and the request that the peer sees share a trace. Spans name routes and agents,
    never what a request names.
    """

    def __init__(self, agent: str) -> None:
        resource = Resource.create({"service.name": "tallyring", "service.instance.id": agent})
        resource = resource.merge(OTELResourceDetector().detect())  # the environment wins
        self._provider = TracerProvider(resource=resource, shutdown_on_exit=False)
        self._provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
        self._tracer = self._provider.get_tracer("tallyring")
        self._context = TraceContextTextMapPropagator()

    def answered(self, request: web.BaseRequest, route: str, status: int, took_s: float) -> None:
        """Make the span of an answered request; no route: an unknown path."""
        now_ns = time.time_ns()
        span = self._tracer.start_span(
            f"{request.method} {route}".rstrip(),
            context=self._context.extract(request.headers),
            kind=SpanKind.SERVER,
            attributes={
                "http.request.method": request.method,
                "http.route": route,
                "http.response.status_code": status,
            },
            start_time=now_ns - round(took_s * 1e9),
        )
        span.end(now_ns)

    @contextmanager
    def calling(self, peer: str, url: str) -> Iterator[Mapping[str, str]]:
        """Make the span of a call to a peer; yields the headers for it."""
        headers: dict[str, str] = {}
        attributes = {"url.full": url, "tallyring.peer": peer}
        with self._tracer.start_as_current_span(
            "exchange", kind=SpanKind.CLIENT, attributes=attributes
        ):
            self._context.inject(headers)
            yield headers

    def close(self) -> None:
        """Send the last spans; gives up after some seconds where the collector does not answer."""
        self._provider.shutdown()
