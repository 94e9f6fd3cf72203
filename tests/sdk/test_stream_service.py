"""Handlers that yield, against a real Valkey. The tests play the gateway."""

import asyncio
import base64
import json
import random
import sqlite3
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
from redis.asyncio import Redis

from rmb_peer.protocol.credit import PART_BYTES_MAX, Credit
from rmb_peer.queues import keys
from rmb_peer.queues.codec.stream_credit import credit_json
from rmb_peer.sdk import Payload, Request, Service, ServiceError, leasing, part_writer
from rmb_peer.sdk.part_sizes import BulkOutput
from tests.sdk.test_service import serving
from tests.support.requests import answered, entry
from tests.support.schemas import faults
from tests.support.steady_clock import steady_clock
from tests.support.waiting import PATIENCE_S

CREDITS = "credits"


async def request_stream(redis: Redis, payload: bytes = b"", parts: int = 100, size: int = 10**6) -> None:
    credit = {"list": CREDITS, "parts": parts, "bytes": size}
    await redis.lpush(keys.command_list("x"), entry(payload, stream=True, credit=credit))


async def received(redis: Redis) -> tuple[list[bytes], dict[str, Any] | None]:
    """Pop a whole stream, check its numbers, and return its payloads and its error."""
    payloads: list[bytes] = []
    while True:
        response = await answered(redis)
        assert faults("outgoing_response", response) == []
        if response["err"] is not None:
            return payloads, response["err"]
        assert response["part"] == len(payloads)
        payloads.append(base64.b64decode(response["dat"]))
        if not response.get("more"):
            return payloads, None


class Endless:
    """A handler that yields `count` parts and then waits forever. Its cleanup has to await something."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.produced = 0
        self.closed = asyncio.Event()

    async def __call__(self, request: Request) -> AsyncIterator[bytes]:
        return self._parts()

    async def _parts(self) -> AsyncIterator[bytes]:
        try:
            while self.produced < self.count:
                self.produced += 1
                yield b"12345"
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            self.closed.set()


async def async_generator(request: Request) -> AsyncIterator[object]:
    yield 1
    yield b"2"


def generator(request: Request) -> Iterator[object]:
    database = sqlite3.connect(":memory:")  # usable only in the thread that opened it
    try:
        for number in (1, 2):
            yield database.execute("select ?", [number]).fetchone()[0]
    finally:
        database.close()


async def returned_iterator(request: Request) -> Iterator[object]:
    return iter([1, 2])


@pytest.mark.parametrize("handler", [async_generator, generator, returned_iterator])
async def test_each_kind_of_handler_streams(redis_url: str, redis: Redis, handler: Any) -> None:
    """A caller without `stream` gets an error that says what to do."""
    service = Service(redis_url)
    service.add("x", handler, concurrency=2)
    async with serving(service):
        await request_stream(redis)
        assert await received(redis) == ([b"1", b"2", b""], None)
        await redis.lpush(keys.command_list("x"), entry())
        error = (await answered(redis))["err"]
        assert (error["code"], "--stream" in error["message"]) == (400, True)


async def test_a_single_response_is_the_last_part(redis_url: str, redis: Redis) -> None:
    service = Service(redis_url)
    service.add("x", lambda request: [request.stream])
    async with serving(service):
        await request_stream(redis)
        assert await received(redis) == ([b"[true]"], None)


async def test_a_failure_follows_the_parts_before_it(redis_url: str, redis: Redis) -> None:
    service = Service(redis_url)

    @service.command("x")
    def fail(request: Request) -> Iterator[object]:
        yield 1
        match request.text():
            case "own":
                raise ServiceError(42, "no")
            case "exit":
                sys.exit(1)
            case "large":
                yield bytes(PART_BYTES_MAX + 1)
            case _:
                yield {1}

    async with serving(service):
        for case, code in [(b"own", 42), (b"exit", 500), (b"large", 413), (b"not JSON", 500)]:
            await request_stream(redis, case)
            payloads, error = await received(redis)
            assert (payloads, error and error["code"]) == ([b"1"], code)


@pytest.mark.parametrize("credit", [Credit(2, 1000), Credit(1000, 6)])
@steady_clock()
async def test_the_handler_waits_for_credit_without_timing_out(redis_url: str, redis: Redis, credit: Credit) -> None:
    """`timeout_s` applies again when the handler itself is slow."""
    service, handler = Service(redis_url), Endless(4)
    service.add("x", handler, timeout_s=0.2)
    async with serving(service):
        await request_stream(redis, parts=credit.parts, size=credit.bytes)
        assert [(await answered(redis))["part"] for _ in range(2)] == [0, 1]
        assert await redis.brpop([keys.LOCAL_REPLIES], 0.3) is None
        assert handler.produced == 3
        await redis.lpush(CREDITS, credit_json(Credit(1000, 1000)))
        assert [(await answered(redis))["part"] for _ in range(2)] == [2, 3]
        assert (await answered(redis))["err"]["code"] == 504
        assert handler.closed.is_set()


@pytest.mark.parametrize("count", [1, 100], ids=["silent", "without credit"])
async def test_an_ended_stream_closes_the_generator(redis_url: str, redis: Redis, count: int) -> None:
    service, handler = Service(redis_url), Endless(count)
    service.add("x", handler)
    async with serving(service):
        await request_stream(redis, parts=1)
        await answered(redis)
        await redis.lpush(CREDITS, credit_json(Credit(0, 0, (499, "cancelled"))))
        await asyncio.wait_for(handler.closed.wait(), PATIENCE_S)
    assert await redis.keys(keys.LEASE_PREFIX + "*") == []
    assert not await redis.exists(keys.LOCAL_REPLIES, keys.command_list("x"))


async def test_a_cancellation_that_is_noticed_twice_lets_the_cleanup_finish(
    redis_url: str, redis: Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leasing, "WATCH_S", 0.01)
    service, closed = Service(redis_url), asyncio.Event()

    @service.command("x")
    async def slow_to_close(request: Request) -> AsyncIterator[int]:
        try:
            yield 0
            await asyncio.Event().wait()
        finally:
            await redis.delete(*await redis.keys(keys.LEASE_PREFIX + "*"))
            await asyncio.sleep(0.1)
            closed.set()

    async with serving(service):
        await request_stream(redis)
        await answered(redis)
        await redis.lpush(CREDITS, credit_json(Credit(0, 0, (499, "cancelled"))))
        await asyncio.wait_for(closed.wait(), PATIENCE_S)


async def test_a_worker_without_its_lease_pushes_nothing(redis_url: str, redis: Redis) -> None:
    """The blocking generator is closed in its thread."""
    service, resumed, closed = Service(redis_url), threading.Event(), threading.Event()

    @service.command("x")
    def paused(request: Request) -> Iterator[int]:
        try:
            yield 0
            resumed.wait(60)
            yield 1
        finally:
            closed.set()

    async with serving(service):
        await request_stream(redis)
        await answered(redis)
        assert await redis.delete(*await redis.keys(keys.LEASE_PREFIX + "*")) == 1
        resumed.set()
        assert await asyncio.to_thread(closed.wait, 60)
    assert not await redis.exists(keys.LOCAL_REPLIES)


async def test_an_endless_stream_does_not_prevent_a_stop(
    redis_url: str, redis: Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(part_writer, "STOP_GRACE_S", 0.05)
    service, handler = Service(redis_url), Endless(1)
    service.add("x", handler)
    async with serving(service):
        await request_stream(redis)
        await answered(redis)
    assert (await answered(redis))["err"]["code"] == 503
    assert (handler.closed.is_set(), service.aborted) == (True, False)


async def test_a_malformed_credit_ends_the_stream(redis_url: str, redis: Redis) -> None:
    service = Service(redis_url)
    service.add("x", Endless(0))
    async with serving(service):
        await request_stream(redis)
        await redis.lpush(CREDITS, json.dumps({"parts": "many"}))
        assert "credit" in (await answered(redis))["err"]["message"]


@pytest.mark.parametrize(("kind", "parts"), [(BulkOutput, 8), (Payload, 1)])
async def test_only_bulk_output_is_cut(redis_url: str, redis: Redis, kind: type[Payload], parts: int) -> None:
    data = random.Random(0).randbytes(2**16)
    service = Service(redis_url)

    @service.command("x")
    async def download(request: Request) -> AsyncIterator[Payload]:
        yield kind(data)

    async with serving(service):
        await request_stream(redis)
        payloads, error = await received(redis)
    assert (b"".join(payloads) == data, len(payloads), error) == (True, parts + 1, None)
