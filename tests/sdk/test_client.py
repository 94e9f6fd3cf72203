"""Clients of the SDK against a real Valkey and a gateway by script."""

import asyncio
import base64
import json
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest
from redis.asyncio import Redis

from rmb_peer.queues import keys
from rmb_peer.sdk import (
    Answer,
    BadAnswer,
    Call,
    CallError,
    Client,
    GatewayError,
    MessageExpired,
    NoAnswer,
    NotTaken,
    Payload,
    RelayError,
    RemoteError,
    StoreUnavailable,
    SyncClient,
    UnknownTwin,
)
from rmb_peer.sdk import client as client_module
from rmb_peer.sdk.calls import DESTINATIONS_MAX
from rmb_peer.sdk.pending_calls import CALLS_MAX
from tests.support.gateway_script import response, scripted_gateway
from tests.support.ports import CLOSED
from tests.support.schemas import faults
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.waiting import GROWING_S, PATIENCE_S, until


def echo(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
    return [response(request, source=str(twin), shm=request["shm"]) for twin in request["dst"]]


def silent(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
    return []


async def test_a_call_is_answered_and_nothing_is_left(redis_url: str, redis: Redis) -> None:
    """JSON in, JSON out; the request keeps to the schema."""
    async with scripted_gateway(redis, echo) as seen, Client(redis_url) as client:
        answer = await client.call(7, "calc.add", {"a": "ä"}, timeout_s=9.5, tag="t")
        assert (answer.twin, answer.source, answer.command, answer.json()) == (7, "7", "calc.add", {"a": "ä"})
        assert answer.seconds > 0
        assert (await client.call(7, "x", b"\xff")).payload == b"\xff"
        assert (await client.call(7, "x", Payload(b"<a/>", "text/xml"))).schema == "text/xml"
        assert (await client.call(7, "x")).json() is None
    assert [faults("local_request", request) for request in seen] == [[]] * 4
    assert (seen[0]["exp"], seen[0]["tag"], seen[0]["now"], seen[0]["shm"]) == (10, "t", 0, "application/json")
    assert base64.b64decode(seen[0]["dat"]) == '{"a":"ä"}'.encode()
    assert await redis.keys("*") == []


async def test_many_calls_at_once_find_their_own_answers(redis_url: str, redis: Redis) -> None:
    """One list for all of them; answers in any order."""
    held: list[dict[str, Any]] = []

    def backwards(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        held.append(request)
        return [] if len(held) < 50 else [response(r, source="7") for r in reversed(held)]

    async with scripted_gateway(redis, backwards), Client(redis_url) as client:
        answers = await asyncio.gather(*(client.call(7, "x", number) for number in range(50)))
    assert [answer.json() for answer in answers] == list(range(50))


async def test_several_twins_and_commands_with_progress(redis_url: str, redis: Redis) -> None:
    """`call_many` returns every ending and tells of each; failures are values that name their twin."""

    def script(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        (twin,) = request["dst"]
        if twin == 9:
            return [response(request, source="", err={"code": 103, "message": "unknown twin id '9'"})]
        return [response(request, source=str(twin))] if request["cmd"] == "a" or twin == 7 else []

    seen: list[tuple[int, int]] = []
    async with scripted_gateway(redis, script), Client(redis_url) as client:
        for timeout_s in GROWING_S:
            seen.clear()
            endings = await client.call_many(
                Call.each([7, 8, 9], ["a", "b"], [1]),
                timeout_s=timeout_s,
                progress=lambda outcome, done, total: seen.append((done, total)),
            )
            if sum(isinstance(ending, NoAnswer) for ending in endings) == 1:
                break
    assert seen == [(number, 6) for number in range(1, 7)]
    assert sorted((e.twin, e.command) for e in endings if isinstance(e, Answer)) == [(7, "a"), (7, "b"), (8, "a")]
    failures = [e for e in endings if isinstance(e, CallError)]
    assert sorted((type(e).__name__, e.twin) for e in failures) == [
        ("NoAnswer", 8), ("UnknownTwin", 9), ("UnknownTwin", 9),
    ]  # fmt: skip


async def test_one_request_to_several_twins(redis_url: str, redis: Redis) -> None:
    """Who did not answer is named, unless an error without a name came: then nobody can tell."""
    some: list[str] = ["7"]

    def script(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        error = {"code": 0, "message": "destination offline"}
        return [response(request, source=s, err=error if s == "0" else None) for s in some]

    async def call(*twins: int) -> list[Any]:
        for timeout_s in GROWING_S:
            endings = await client.call_many([Call(list(twins), "x")], timeout_s=timeout_s)
            if sum(not isinstance(ending, NoAnswer) for ending in endings) == len(some):
                break
        return endings

    async with scripted_gateway(redis, script) as seen, Client(redis_url) as client:
        endings = await call(7, 8, 9, 8)
        assert [(type(e).__name__, e.twin) for e in endings] == [("Answer", 7), ("NoAnswer", 8), ("NoAnswer", 9)]
        some.append("0")
        endings = await call(7, 8, 9)
        assert [(type(e).__name__, e.twin) for e in endings] == [
            ("Answer", 7), ("RelayError", None), ("NoAnswer", None),
        ]  # fmt: skip
    assert seen[0]["dst"] == [7, 8, 9]


@pytest.mark.parametrize(
    ("source", "code", "kind"),
    [
        ("", 103, UnknownTwin), ("", 500, GatewayError), ("", 102, MessageExpired), ("7", 102, MessageExpired),
        ("0", 0, RelayError), ("7", 103, RemoteError), ("7:web", 255, RemoteError),
    ],
)  # fmt: skip
async def test_errors_are_typed(redis_url: str, redis: Redis, source: str, code: int, kind: type[CallError]) -> None:
    """Code, text, twin and who says so."""

    def script(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        return [response(request, source=source, err={"code": code, "message": "why"})]

    async with scripted_gateway(redis, script), Client(redis_url) as client:
        with pytest.raises(kind, match="why") as caught:
            await client.call(7, "x")
    error = caught.value
    assert type(error) is kind
    assert (error.code, error.text, error.twin, error.source) == (code, "why", 7, source)


async def test_a_timeout_leaves_no_list_behind(redis_url: str, redis: Redis, monkeypatch: pytest.MonkeyPatch) -> None:
    """A late answer is thrown away while the client lives, and has nowhere to go when it is closed."""
    monkeypatch.setattr(client_module, "_LATE_S", 600)  # longer than any machine pauses
    async with scripted_gateway(redis, silent) as seen, Client(redis_url) as client:
        for timeout_s in GROWING_S:  # until the gateway has taken the request in time
            with pytest.raises(NoAnswer) as caught:
                await client.call(7, "x", timeout_s=timeout_s)
            if type(caught.value) is not NotTaken:
                break
        assert type(caught.value) is NoAnswer
        await until(lambda: seen)
        await redis.lpush(seen[0]["ret"], json.dumps(response(seen[0])))
        async with asyncio.timeout(PATIENCE_S):
            while await redis.exists(seen[0]["ret"]):
                await asyncio.sleep(0.01)  # polls what another task does
    (name,) = await redis.keys("*")
    assert (await redis.type(name), name) == (b"string", seen[0]["ret"].encode())
    assert 0 < await redis.ttl(name) <= 601 + timeout_s


async def test_without_a_gateway_the_request_is_taken_back(redis_url: str, redis: Redis) -> None:
    """`NotTaken`, and no later gateway sends it; the same when the caller loses interest."""
    async with Client(redis_url) as client:
        with pytest.raises(NotTaken, match="is one running"):
            await client.call(7, "x", timeout_s=0.1)
        call = asyncio.create_task(client.call(7, "x"))
        await until(lambda: redis.llen(keys.LOCAL_REQUESTS))
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
    assert await redis.keys("*") == []


async def test_noise_on_the_list(redis_url: str, redis: Redis) -> None:
    """What cannot be read ends the call that it must be about; the rest is thrown away."""

    def script(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        if request["cmd"] == "mine":
            return [response(request, dat="*")]
        if request["cmd"] == "noise":
            return [b"\xff"]
        stray = response(request) | {"ref": "nobody's"}
        return [stray, response(request, source="8"), response(request, source="7"), response(request, source="7")]

    async with scripted_gateway(redis, script), Client(redis_url) as client:
        for command in ("mine", "noise"):
            with pytest.raises(BadAnswer, match="malformed response"):
                await client.call(7, command)
        assert (await client.call(7, "stray")).twin == 7
        assert (await client.call(7, "stray")).twin == 7


async def test_a_store_that_is_away() -> None:
    """Said at once, without the password."""
    async with Client(f"redis://me:s3cret@127.0.0.1:{CLOSED}") as client:
        with pytest.raises(StoreUnavailable, match=rf"redis://127\.0\.0\.1:{CLOSED}") as caught:
            await client.call(7, "x")
    assert "s3cret" not in str(caught.value)


async def test_limits(redis_url: str, redis: Redis) -> None:
    """At the limit and one beyond."""
    Call(range(1, DESTINATIONS_MAX + 1), "x", b"x" * 16 * 2**20)
    call = Call(1, "x")
    async with Client(redis_url) as client:
        impossible: list[tuple[Callable[[], object], str]] = [
            (lambda: Call(range(1, DESTINATIONS_MAX + 2), "x"), "1001 destinations"),
            (lambda: Call([], "x"), "0 destinations"),
            (lambda: Call(0, "x"), "0 is not a twin id"),
            (lambda: Call(2**32, "x"), "is not a twin id"),
            (lambda: Call(1, "system.local"), "names a queue"),
            (lambda: Call(1, "x", {1}), "JSON-serialisable"),
            (lambda: Call(1, "x", b"x" * (16 * 2**20 + 1)), "is too large"),
            (lambda: Call(1, "x", tag="\ud800"), "surrogates"),
        ]
        for wrong, words in impossible:
            with pytest.raises(ValueError, match=words):
                wrong()
        for calls, timeout_s, words in (
            ([call] * (CALLS_MAX + 1), 1.0, f"more than {CALLS_MAX}"),
            ([call], 0.0, "a timeout is"),
            ([call], 1801.0, "a timeout is"),
            ([Call(1, "x", session="web")], 1.0, "a session cannot be addressed"),
        ):
            with pytest.raises(ValueError, match=words):
                await client.call_many(calls, timeout_s=timeout_s)
        assert await client.call_many([]) == []
    assert await redis.llen(keys.LOCAL_REQUESTS) == 0


async def test_the_blocking_client_does_the_same(redis_url: str, redis: Redis) -> None:
    """Answers, errors as exceptions, and nothing left behind."""

    def use() -> list[Any]:
        with SyncClient(redis_url) as client:
            got: list[Any] = [client.call(7, "x", [1]).json()]
            got += [ending.twin for ending in client.call_many(Call.each([7, 8], "x"))]
            try:
                client.call(7, "x", timeout_s=0)
            except ValueError as error:
                got.append(str(error)[:9])
        client.close()
        try:
            client.call(7, "x")
        except ValueError as error:
            got.append(str(error))
        return got

    async with scripted_gateway(redis, echo):
        got = await asyncio.to_thread(use)
    assert got == [[1], 7, 8, "a timeout", "this client is closed"]
    assert await redis.keys("*") == []


async def test_silence_told_by_the_gateway_is_no_answer(redis_url: str, redis: Redis) -> None:
    """Its error 504 means the same as a wait that is over; a service's own 504 is the service's."""
    silence = {"code": 504, "message": "no answer from twin 7 within 60 s"}
    for source, kind in (("", NoAnswer), ("7", RemoteError)):

        def script(request: dict[str, Any], source: str = source) -> list[bytes | dict[str, Any]]:
            return [response(request, source=source, err=silence, dat="")]

        async with scripted_gateway(redis, script), Client(redis_url) as client:
            with pytest.raises(kind, match="no answer from twin 7"):
                await client.call(7, "x", timeout_s=30)


@pytest.mark.release
async def test_a_thousand_calls_at_one_instant(redis_url: str, redis: Redis) -> None:
    """More than a Redis client has connections. Those that nobody takes are taken back together."""
    async with Client(redis_url) as client:
        calls = [client.call(7, "x", timeout_s=0.2) for _ in range(1000)]
        endings = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(ending) for ending in endings} == {NotTaken}
        assert not await redis.exists(keys.LOCAL_REQUESTS)
        async with scripted_gateway(redis, echo):
            answers = await asyncio.gather(*(client.call(7, "x", number, timeout_s=60) for number in range(1000)))
            assert [answer.json() for answer in answers] == list(range(1000))


async def test_a_user_who_may_not_wait_is_told(redis_url: str, redis: Redis) -> None:
    """Answers come to a list of the client's own, which a Redis user can be kept from. Nobody answers then."""
    admin: Any = redis
    await admin.acl_setuser("guest", enabled=True, passwords=["+pass"], keys=["msgbus.*"], commands=["+@all"])
    try:
        async with Client(redis_url.replace("redis://", "redis://guest:pass@")) as client:
            for _ in range(2):
                with pytest.raises(StoreUnavailable, match=r"this user needs the keys rmb-call\.\*"):
                    await client.call(7, "x", timeout_s=600)
        assert not await redis.exists(keys.LOCAL_REQUESTS)
    finally:
        await admin.acl_deluser("guest")


async def test_several_event_loops_and_threads_share_a_client(redis_url: str, redis: Redis) -> None:
    """Each `asyncio.run` has a loop of its own. What an earlier one left behind is removed."""
    client = Client(redis_url)

    def use(number: int) -> Any:
        async def ask() -> Any:
            with pytest.raises(NoAnswer):
                await client.call(7, "silent", timeout_s=0.1)
            return (await client.call(7, "x", number)).json()

        return [asyncio.run(ask()) for _ in range(2)]

    def script(request: dict[str, Any]) -> list[bytes | dict[str, Any]]:
        return [] if request["cmd"] == "silent" else echo(request)

    async with scripted_gateway(redis, script) as seen:
        async with client:
            assert (await client.call(7, "x", "here")).json() == "here"
            answers = await asyncio.gather(*(asyncio.to_thread(use, number) for number in range(4)))
        assert answers == [[number, number] for number in range(4)]
    lists = {request["ret"] for request in seen}
    assert len(lists) == 9
    assert {await redis.type(name) for name in lists} <= {b"none", b"string"}


async def test_an_exit_of_progress_reaches_the_caller(redis_url: str, redis: Redis) -> None:
    """The client stays usable."""

    def use() -> Any:
        with SyncClient(redis_url) as client:
            with pytest.raises(SystemExit):
                client.call_many([Call(7, "x")], progress=lambda *_: sys.exit(3))
            return client.call(7, "x", 5).json()

    async with scripted_gateway(redis, echo):
        assert await asyncio.to_thread(use) == 5


async def test_closing_ends_the_calls_of_other_threads(redis_url: str, redis: Redis) -> None:
    """Nobody else would: they wait for an event loop that has ended."""
    client = SyncClient(redis_url)
    async with scripted_gateway(redis, silent) as seen:
        waiting = asyncio.create_task(asyncio.to_thread(client.call, 7, "x", timeout_s=600))
        while not seen:
            await asyncio.sleep(0.01)
        await asyncio.to_thread(client.close)
        with pytest.raises(ValueError, match="this client is closed"):
            await waiting
    with pytest.raises(ValueError, match="this client is closed"):
        client.call(7, "x")
    assert {await redis.type(name) for name in await redis.keys("*")} == {b"string"}


FORKING = """
import asyncio, os, sys
from rmb_peer.sdk import Client, SyncClient

def in_child(work):
    child = os.fork()
    if child == 0:
        sys.exit(work() != 2)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

client = SyncClient(sys.argv[1])
ask = lambda number: client.call(7, "x", number, timeout_s=30).json()
print(ask(1), in_child(lambda: ask(2)), in_child(lambda: client.close() or 2), ask(3), client.close())

client = Client(sys.argv[1])
async def ask(number):
    return (await client.call(7, "x", number, timeout_s=30)).json()
run = asyncio.new_event_loop().run_until_complete
print(run(ask(1)), in_child(lambda: asyncio.run(ask(2))), run(ask(3)), run(client.close()))
"""


@pytest.mark.release
async def test_a_client_works_after_a_fork(redis_url: str, redis: Redis) -> None:
    """In the child, and in the parent afterwards; closing it in the child does not touch the parent's."""
    async with scripted_gateway(redis, echo):
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", FORKING, redis_url, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        async with asyncio.timeout(PATIENCE_S):
            out, err = await process.communicate()
    assert (out.decode().split("\n"), err.decode()) == (["1 0 0 3 None", "1 0 3 None", ""], "")


@pytest.mark.slow
async def test_an_idle_client_that_was_not_closed_exits_quietly(redis_url: str, redis: Redis) -> None:
    program = f"""
import time
from rmb_peer import sdk
from rmb_peer.sdk import client
client.POP_S_MAX = 0.01
unclosed = sdk.SyncClient({redis_url!r})
unclosed.call(7, "x")
while any(one._calls_pending.is_set() for one in unclosed._client._loop_clients.values()):
    time.sleep(0.01)
"""
    async with scripted_gateway(redis, echo):
        ended = await asyncio.to_thread(subprocess.run, [sys.executable, "-c", program], capture_output=True)
    assert (ended.returncode, ended.stderr) == (0, b"")
