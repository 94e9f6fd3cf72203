"""`Client.stream` and `SyncClient.stream` against a real Valkey and a scripted gateway."""

import asyncio
import base64
import json
import os
import sys
import weakref
from typing import Any

import pytest
from redis.asyncio import Redis

from rmb_peer.queues import keys
from rmb_peer.sdk import (
    BadAnswer,
    Call,
    CallError,
    Client,
    DirectClient,
    NoAnswer,
    NotTaken,
    RemoteError,
    StoreUnavailable,
    SyncClient,
    stream_calls,
)
from rmb_peer.sdk.streams import PopConnections
from tests.support.gateway_script import Script, response, scripted_gateway
from tests.support.ports import CLOSED
from tests.support.processes import environment
from tests.support.schemas import faults
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.waiting import PATIENCE_S


def part(request: dict[str, Any], number: int, data: bytes, more: bool = True) -> dict[str, Any]:
    return response(request, dat=base64.b64encode(data).decode(), part=number, more=more)


def parts(*payloads: bytes, end: bool = True) -> Script:
    """Return a script that sends these parts and, with `end`, an empty last one."""
    return lambda request: [
        part(request, number, data, number < len(payloads)) for number, data in enumerate([*payloads, *[b""] * end])
    ]


async def assert_cancelled(redis: Redis, request: dict[str, Any]) -> None:
    popped = await redis.brpop([keys.CANCELLATIONS], 60)
    assert popped is not None
    assert json.loads(popped[1]) == {"ref": request["ref"], "ret": request["ret"]}
    assert await redis.get(request["ret"]) == keys.CALLER_GONE.encode()
    assert await redis.ttl(request["ret"]) > 0


async def test_parts_are_popped_only_when_wanted(redis_url: str, redis: Redis) -> None:
    """Unread parts stay in Redis, where the gateway counts them. A complete stream leaves nothing behind."""
    async with scripted_gateway(redis, parts(b"a", b"", b"c")) as seen, Client(redis_url) as client:
        stream = client.stream(7, "x", tag="t")
        first = await anext(stream)
        await client.call(7, "x")  # the script has pushed the whole stream when it responds to this
        assert await redis.llen(seen[0]["ret"]) == 3
        assert (first.payload, first.more, first.twin) == (b"a", True, 7)
        assert [answer.payload async for answer in stream] == [b"", b"c"]
        assert not await redis.exists(seen[0]["ret"], keys.CANCELLATIONS)
    assert faults("local_request", seen[0]) == []
    assert (seen[0]["stream"], seen[0]["tag"]) == (True, "t")


async def test_a_plain_response_is_the_only_part_and_connections_are_reused(redis_url: str, redis: Redis) -> None:
    async def connections() -> int:
        return int((await redis.info("stats"))["total_connections_received"])

    async with scripted_gateway(redis, lambda request: [response(request)]), Client(redis_url) as client:
        counts = []
        for number in range(30):
            assert [(one.json(), one.more) async for one in client.stream(7, "x", number)] == [(number, False)]
            counts.append(await connections())
    assert counts[-1] == counts[2]


async def test_concurrent_streams_do_not_mix_and_have_a_limit(
    redis_url: str, redis: Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream_calls, "STREAMS_MAX", 50)

    def twice(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        return parts(*[base64.b64decode(request["dat"])] * 2)(request)

    async with scripted_gateway(redis, twice), Client(redis_url) as client:
        streams = [client.stream(7, "x", number) for number in range(50)]
        assert [one.json() for one in await asyncio.gather(*map(anext, streams))] == list(range(50))
        with pytest.raises(ValueError, match="more than 50 streams"):
            await anext(client.stream(7, "x"))
        assert [one.json() for stream in streams async for one in stream] == list(range(50))
        assert (await anext(client.stream(7, "x", 1))).json() == 1


@pytest.mark.parametrize(
    ("second", "kind", "text"),
    [
        ({"part": 2, "more": True}, BadAnswer, "part 1 of the stream was lost"),
        ({"part": 2, "more": False}, BadAnswer, "part 1 of the stream was lost"),
        ({}, BadAnswer, "part 1 of the stream was lost"),
        ({"dat": 5}, BadAnswer, "malformed"),
        ({"err": {"code": 17, "message": "broken"}}, RemoteError, "broken"),
        (None, NoAnswer, "no further part within 0.3 s"),
    ],
)
async def test_an_incomplete_stream_raises(
    redis_url: str, redis: Redis, second: dict[str, Any] | None, kind: type[CallError], text: str
) -> None:
    def script(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        return [part(request, 0, b"a"), *([] if second is None else [response(request, **second)])]

    async with scripted_gateway(redis, script), Client(redis_url) as client:
        stream = client.stream(7, "x", timeout_s=0.3 if second is None else 60)
        with pytest.MonkeyPatch.context() as patch:  # the first part must not time out
            pop = PopConnections.pop
            patch.setattr(PopConnections, "pop", lambda pool, name, _: pop(pool, name, 60))
            await anext(stream)
        with pytest.raises(kind, match=text):
            await anext(stream)


@pytest.mark.parametrize("how", ["break", "aclose", "interrupt", "close the client"])
async def test_an_abandoned_stream_is_cancelled(redis_url: str, redis: Redis, how: str) -> None:
    async with scripted_gateway(redis, parts(b"a", end=False)) as seen, Client(redis_url) as client:
        if how == "break":
            async for _ in client.stream(7, "x"):
                break
        else:
            stream = client.stream(7, "x")
            await anext(stream)
        if how == "aclose":
            await stream.aclose()
        elif how == "interrupt":
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(stream), 0.01)
            with pytest.raises(CallError, match="interrupted"):
                await anext(stream)
        elif how == "close the client":
            await client.close()
            with pytest.raises(ValueError, match="closed"):
                await anext(stream)
        await assert_cancelled(redis, seen[0])


async def test_the_timeout_of_a_plain_call_cancels_nothing(redis_url: str, redis: Redis) -> None:
    async with scripted_gateway(redis, lambda _: []) as seen, Client(redis_url, cancel_abandoned=True) as client:
        while not seen:  # a request that no gateway took is only removed
            with pytest.raises(NoAnswer):
                await client.call(7, "x", timeout_s=0.05)
    assert not await redis.exists(keys.CANCELLATIONS)


async def test_a_stream_survives_a_lost_connection(redis_url: str, redis: Redis) -> None:
    async with scripted_gateway(redis, parts(b"a", end=False)) as seen, Client(redis_url) as client:
        stream = client.stream(7, "x")
        await anext(stream)
        waiting = asyncio.ensure_future(anext(stream))
        for connection in await redis.client_list():
            if connection["cmd"] == "brpop" and "b" not in connection["flags"]:  # the stream's, between two pops
                await redis.client_kill_filter(_id=connection["id"])
        await redis.lpush(seen[0]["ret"], json.dumps(part(seen[0], 1, b"b", more=False)))
        assert (await waiting).payload == b"b"


async def test_errors_before_the_first_part(redis_url: str, redis: Redis) -> None:
    async with Client(redis_url) as client:
        with pytest.raises(NotTaken):
            await anext(client.stream(7, "x", timeout_s=0.05))
        with pytest.raises(ValueError, match="one destination"):
            client.stream_call(Call([7, 8], "x"))
        with pytest.raises(ValueError, match="timeout"):
            client.stream(7, "x", timeout_s=0)
    assert await redis.keys("*") == []
    async with Client(f"redis://127.0.0.1:{CLOSED}") as client:
        with pytest.raises(StoreUnavailable):
            await anext(client.stream(7, "x"))
    with pytest.raises(ValueError, match="cannot receive streams"):
        DirectClient("0x" + os.urandom(32).hex(), [f"ws://127.0.0.1:{CLOSED}"]).stream(7, "x")


async def test_the_blocking_client_streams_and_cancels(redis_url: str, redis: Redis) -> None:
    def read(client: SyncClient) -> list[bytes]:
        for _ in client.stream(7, "x"):
            break
        return [answer.payload for answer in client.stream(7, "x")]

    async with scripted_gateway(redis, parts(b"a", b"b")) as seen:
        with SyncClient(redis_url) as client:
            assert await asyncio.to_thread(read, client) == [b"a", b"b"]
            assert await redis.llen(keys.CANCELLATIONS) == 1
            await assert_cancelled(redis, seen[0])


async def test_a_stream_keeps_its_client_alive(redis_url: str, redis: Redis) -> None:
    client = Client(redis_url)
    stream, reference = client.stream(7, "x"), weakref.ref(client)
    del client
    async with scripted_gateway(redis, parts(b"a", b"b")):
        await anext(stream)
        kept = reference()
        assert kept is not None
        await kept.close()


@pytest.mark.slow
async def test_a_program_that_exits_without_closing_cancels_its_stream(redis_url: str, redis: Redis) -> None:
    code = f"from rmb_peer.sdk import SyncClient; parts = SyncClient({redis_url!r}).stream(7, 'x'); next(parts)"
    async with scripted_gateway(redis, parts(b"a", end=False)) as seen:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", code, env=environment(), stderr=asyncio.subprocess.PIPE
        )
        assert await asyncio.wait_for(process.communicate(), PATIENCE_S) == (None, b"")
    await assert_cancelled(redis, seen[0])
