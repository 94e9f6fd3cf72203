"""Answers of a relay that cannot sign, to requests that ours has posted there, need no setting."""

import time
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from relay.federation.expected_responses import ExpectedResponses
from relay.store.keys import AWAITED
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import challenge, relay_error
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from tests.support.federation import Node, nodes
from tests.support.relay import receive, request, response, send, signer
from tests.support.rmb_rs_relay import RmbRsRelay, rmb_rs_relay
from tests.support.waiting import until


async def post(node: Node, envelope: Envelope) -> int:
    """What a relay without signatures posts."""
    url = f"http://127.0.0.1:{node.port}/"
    async with aiohttp.ClientSession() as session, session.post(url, data=envelope.SerializeToString()) as answer:
        return answer.status


@pytest.mark.slow
async def test_a_request_and_its_answer(tmp_path: Path) -> None:
    """The asker gets it, also after the relay was restarted; so does an error of the other relay."""
    async with nodes(tmp_path, 1) as [ours], rmb_rs_relay() as other:
        await _ask(ours, other, "q", "e")
        await ours.stop()
        await ours.start()
        assert await post(ours, response(9, 7, "q")) == 202
        assert await post(ours, relay_error("e", "message has expired", int(time.time()), Address(7))) == 202
        async with ours.client(7) as asker:
            assert [(await receive(asker)).uid for _ in range(2)] == ["q", "e"]


@pytest.mark.slow
async def test_what_nobody_waits_for(tmp_path: Path) -> None:
    """401 as before: other uids, other askers, and requests."""
    async with nodes(tmp_path, 1) as [ours], rmb_rs_relay() as other:
        assert await post(ours, response(9, 7, "q")) == 401
        await _ask(ours, other, "q")
        ours.directory.add(8, relays=(ours.name,))
        assert await post(ours, response(9, 7, "other")) == 401
        assert await post(ours, response(9, 8, "q")) == 401
        assert await post(ours, request(9, 7, "q")) == 401
        assert await ours.store.exists("stream:7", "stream:8") == 0


def signed(envelope: Envelope, twin: int = 9) -> Envelope:
    envelope.signature = signer(str(twin)).sign(challenge(envelope))
    return envelope


@pytest.mark.slow
async def test_a_response_to_a_request_that_another_relay_forwarded(tmp_path: Path) -> None:
    """rmb-rs picks any relay of the caller. After a 503 it tries the next one, and after a 401 none."""
    async with nodes(tmp_path, 1) as [ours]:
        ours.directory.add(6, relays=("second.test", "third.test"))
        ours.directory.add(7, relays=(ours.name, "second.test"))
        ours.directory.add(8, relays=(ours.name,))
        ours.directory.add(9, relays=("rust.test",))
        for unverified in (response(9, 7), signed(response(9, 7), 8), signed(response(5, 7), 5)):
            assert await post(ours, unverified) == 503
        for unwanted in (request(9, 7), response(9, 8), response(9, 6), response(9, 5)):
            assert await post(ours, signed(unwanted)) == 401
        assert await ours.store.keys("stream:[5-8]") == []
        assert await post(ours, signed(response(9, 7, "q"))) == 202
        async with ours.client(7) as caller:
            assert (await receive(caller)).uid == "q"

        ours.directory.failing[7] = "no response"
        assert await post(ours, signed(response(9, 7))) == 503
        await ours.store.set(AWAITED, "Redis cannot read this as a sorted set")
        assert await post(ours, response(9, 8)) == 503


async def _ask(ours: Node, other: RmbRsRelay, *uids: str) -> None:
    ours.directory.add(7, relays=(ours.name,))
    ours.directory.add(9, relays=(other.name,))
    async with ours.client(7) as asker:
        for uid in uids:
            await send(asker, request(7, 9, uid))
        await until(lambda: other.uids == list(uids))


async def test_as_long_as_the_request_lives(redis: Any) -> None:
    """At its last second, and one later."""
    now = [1_900_000_000.0]
    awaited = ExpectedResponses(redis, lambda: now[0])
    assert not await awaited.any()
    await awaited.note(request(7, 9, "q").SerializeToString(), 1_900_000_030)
    assert await awaited.any()
    answer = response(9, 7, "q").SerializeToString()
    now[0] += 30.9
    assert await awaited.answered_by(answer)
    now[0] += 0.1
    assert not await awaited.answered_by(answer)


async def test_requests_alone_are_noted(redis: Any) -> None:
    """Nobody answers an answer, or noise."""
    awaited = ExpectedResponses(redis, time.time)
    until_s = int(time.time()) + 60
    await awaited.note(response(9, 7, "r").SerializeToString(), until_s)
    await awaited.note(b"\xff", until_s)
    assert not await awaited.any()
    assert not await awaited.answered_by(b"\xff")


async def test_the_callers_frames_keep_its_stream_open_and_nothing_else_does(redis: Any) -> None:
    now = [1_900_000_000]
    awaited = ExpectedResponses(redis, lambda: now[0])

    async def accepts(uid: str, caller: int = 7) -> bool:
        return await awaited.answered_by(response(9, caller, uid).SerializeToString())

    async def acknowledge(uid: str) -> None:
        await awaited.note(response(7, 9, f"rmb-stream:{uid}").SerializeToString(), now[0] + 300)

    await awaited.note(request(7, 9, "q").SerializeToString(), now[0] + 5)
    assert await accepts("rmb-stream:q")
    assert not await accepts("rmb-stream:q", caller=8)
    assert not await awaited.answered_by(request(9, 7, "rmb-stream:q").SerializeToString())
    now[0] += 6  # the first acknowledgement may come after the request's expiry
    assert not await accepts("rmb-stream:q")
    for _ in range(20):
        await acknowledge("q")
        await acknowledge("never-forwarded")
        now[0] += 300
        assert await accepts("rmb-stream:q")
        assert await accepts("q")  # a plain error can end a stream
        assert not await accepts("rmb-stream:never-forwarded")
    now[0] += 1
    assert not await accepts("rmb-stream:q")
    assert not await awaited.any()
