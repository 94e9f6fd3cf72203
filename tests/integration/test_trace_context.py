"""W3C trace context goes with a request to its service, and with the answer back; with OpenTelemetry as spans."""

import asyncio
import base64
from pathlib import Path

import pytest

from rmb_peer.cli import main
from rmb_peer.sdk import Call, Client, RemoteError, Request, Service, ServiceError
from tests.support.processes import run_here
from tests.support.programs import RelayProgram, Site, running, site

ASKED = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
ANSWERED = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b8-01"
LARGE = base64.b64encode(bytes(2**21)).decode()


@pytest.mark.slow
async def test_a_trace_crosses_the_network(tmp_path: Path) -> None:
    """In the JSON of any program, in the SDK without OpenTelemetry, and in the environment of commands."""
    relay = RelayProgram(tmp_path / "relay")
    async with running(relay), site(tmp_path / "a", [relay.url]) as a:
        await _in_json(a)
        service = Service(a.store.url)
        service.add("test.program", lambda request: request.traceparent)
        serving = asyncio.create_task(service.serve())
        try:
            ended = await run_here(
                main, "call", str(a.twin), "test.program", env={"RMB_REDIS": a.store.url, "TRACEPARENT": ASKED}
            )
            assert ASKED in ended.out.decode()
            async with Client(a.store.url) as client:
                (answer,) = await client.call_many([Call(a.twin, "test.program", traceparent=ASKED)])
                assert (answer.json(), answer.traceparent) == (ASKED, ASKED)
        finally:
            service.stop()
            await serving


async def _in_json(a: Site) -> None:
    for changes in ({}, {"dat": LARGE}):
        await a.push(a.twin, cmd="test.raw", traceparent=ASKED, **changes)
        request = await a.pop("msgbus.test.raw")
        assert request["traceparent"] == ASKED
        await a.respond(request, traceparent=ANSWERED)
        assert (await a.pop())["traceparent"] == ANSWERED
    for none in ("no trace", 7, ASKED.upper(), None):
        await a.push(a.twin, cmd="test.raw", traceparent=none)
        request = await a.pop("msgbus.test.raw")
        assert "traceparent" not in request
        await a.respond(request)
        assert "traceparent" not in await a.pop()


def _fail(request: Request) -> None:
    raise ServiceError(7, "no")


@pytest.mark.slow
async def test_calls_and_handlers_are_spans(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of one trace, each within the one that caused it, also in a thread; failures have their code."""
    sdk = pytest.importorskip("opentelemetry.sdk.trace", reason="needs opentelemetry-sdk; see .ci/run --release")
    trace = pytest.importorskip("opentelemetry.trace")
    export = pytest.importorskip("opentelemetry.sdk.trace.export")
    memory = pytest.importorskip("opentelemetry.sdk.trace.export.in_memory_span_exporter").InMemorySpanExporter()
    provider = sdk.TracerProvider()
    provider.add_span_processor(export.SimpleSpanProcessor(memory))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)  # other tests of this process are not traced
    tracer = trace.get_tracer("test")

    def look(request: Request) -> None:
        with tracer.start_as_current_span("inner"):
            pass

    relay = RelayProgram(tmp_path / "relay")
    async with running(relay), site(tmp_path / "a", [relay.url]) as a:
        service = Service(a.store.url)
        service.add("test.fails", _fail)
        service.add("test.inner", look)
        serving = asyncio.create_task(service.serve())
        async with Client(a.store.url) as client:
            with tracer.start_as_current_span("outer"):
                answer = await client.call(a.twin, "test.inner")
                with pytest.raises(RemoteError):
                    await client.call(a.twin, "test.fails")
            spans = memory.get_finished_spans()
            memory.clear()
            with tracer.start_as_current_span("order"):
                await client.send(a.twin, "test.inner", wait="finished")
        service.stop()
        await serving
    _, handled, sent, order = memory.get_finished_spans()
    assert (handled.parent.span_id, sent.parent.span_id) == (sent.context.span_id, order.context.span_id)
    inner, served, asked, *failed, outer = spans
    assert [span.name for span in spans] == ["inner", "test.inner", "test.inner", *["test.fails"] * 2, "outer"]
    assert len({span.context.trace_id for span in spans}) == 1
    for span, parent in ((inner, served), (served, asked), (asked, outer), (failed[0], failed[1])):
        assert span.parent.span_id == parent.context.span_id
    assert (served.kind, asked.kind) == (trace.SpanKind.SERVER, trace.SpanKind.CLIENT)
    assert f"{served.context.span_id:016x}" in answer.traceparent
    assert [span.attributes["rmb.error_code"] for span in failed] == [7, 7]
    assert not any(span.status.status_code is trace.StatusCode.ERROR for span in (inner, served, asked, outer))
