"""OpenTelemetry spans for outgoing calls and incoming requests, if its API is installed (package extra `tracing`).

Without it, or without a recording tracer, the caller's trace context is still propagated to the service and back.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from rmb_peer import __version__
from rmb_peer.protocol.trace_context import traceparent_of
from rmb_peer.sdk.calls import Call

ERROR_CODE = "rmb.error_code"
"""Name of the span attribute that holds the error code."""


class Span:
    """The OpenTelemetry span of one outgoing RPC call, or of a service's processing of one request.

    Attributes:
        traceparent: the W3C trace context to propagate; `None` outside any trace.
    """

    __slots__ = ("_span", "traceparent")

    def __init__(self, span: Any, traceparent: str | None) -> None:
        """Wrap the OpenTelemetry `span`, which is `None` if tracing is not installed.

        `traceparent` is the W3C trace context to propagate if the span provides none.
        """
        self._span = span
        self.traceparent = traceparent if span is None else _traceparent_of_span(span) or traceparent

    def failed(self, code: int, text: str) -> None:
        """Set the span's status to error, with the given code and message."""
        if self._span is not None:
            trace = _api()
            self._span.set_status(trace.Status(trace.StatusCode.ERROR, text))
            self._span.set_attribute(ERROR_CODE, code)

    def end(self) -> None:
        """End the span. Safe to call more than once."""
        if self._span is not None and self._span.is_recording():
            self._span.end()


def begin_call(call: Call) -> Span:
    """Start a client span for a call, as a child of the call's `traceparent` or else of the current span."""
    trace = _api()
    if trace is None:
        return Span(None, call.traceparent)
    attributes = {"rpc.system": "rmb", "rpc.method": call.command, "rmb.twins": call.twins}
    span = _tracer().start_span(call.command, _context(call.traceparent), trace.SpanKind.CLIENT, attributes)
    return Span(span, call.traceparent)


@contextmanager
def handling(command: str, source: str, traceparent: str | None) -> Iterator[Span]:
    """Start an OpenTelemetry server span for an incoming request, and make it the current span inside the block.

    Spans that the service creates while it processes the request become children of that span.

    Args:
        command: the command name.
        source: the caller's address.
        traceparent: the caller's W3C trace context.
    """
    trace = _api()
    if trace is None:
        yield Span(None, traceparent)
        return
    attributes = {"rpc.system": "rmb", "rpc.method": command, "rmb.source": source}
    with _tracer().start_as_current_span(
        command, _context(traceparent), trace.SpanKind.SERVER, attributes, record_exception=False
    ) as span:
        yield Span(span, traceparent)


@cache
def _api() -> Any:
    try:
        from opentelemetry import trace
    except ImportError:
        return None
    return trace


def _tracer() -> Any:
    return _api().get_tracer("rmb_peer", __version__)


def _context(traceparent: str | None) -> Any:
    """Return the OpenTelemetry parent context for a `traceparent`, or `None` to use the current context."""
    if traceparent_of(traceparent) is None:
        return None
    trace = _api()
    _, trace_id, span_id, flags = str(traceparent).split("-")
    parent = trace.SpanContext(int(trace_id, 16), int(span_id, 16), True, trace.TraceFlags(int(flags, 16)))
    return trace.set_span_in_context(trace.NonRecordingSpan(parent))


def _traceparent_of_span(span: Any) -> str | None:
    context = span.get_span_context()
    return f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}" if context.is_valid else None
