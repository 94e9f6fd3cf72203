"""The limits and races that ordinary use does not reach, and what the gateway's status says about connections."""

import asyncio
import errno
import os
import resource
import socket
import sys
from collections import Counter
from contextlib import AsyncExitStack, nullcontext
from functools import partial

import pytest
from redis.asyncio import Redis

from rmb_peer.connections import listener, switch
from rmb_peer.connections.channels import TOKEN_BYTES, Advert, SocketChannel
from rmb_peer.connections.connection import Connection, Peer
from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import PeerBudget, Usage
from rmb_peer.connections.core.frames import End, Kind, Side, is_reset, message_head
from rmb_peer.connections.forwarder import Forwarder, Target
from rmb_peer.connections.gateway_link import GatewayLink
from rmb_peer.connections.tcp_service import TcpService
from rmb_peer.connections.turns import Turn
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.monitoring.request_counts import RequestCounts
from rmb_peer.protocol.pb.stream_pb2 import ConnectionFrame
from rmb_peer.queues import keys
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.endpoints import running_endpoint
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import NEVER_S, PATIENCE_S, until

ID, FRAME = bytes(16), ConnectionFrame(window_number=1).SerializeToString()


class Local:
    """A gateway's switch, and one end of a connection in a program beside it."""

    def __init__(self, endpoint, side, other):
        self.switch = switch.Switch(endpoint, ())
        self.end = End(side, ID, other.who.twin_id, "u", "db")
        self.frames = []
        endpoint.on_answer(self._take)

    def _take(self, arrival):
        assert self.switch.takes(arrival)

    def send(self):
        message = memoryview(message_head(Kind.FRAME, self.end) + FRAME)
        self.switch.from_program(self, lambda _, frame: self.frames.append(bytes(frame)), message)


@pytest.fixture
async def stack():
    async with AsyncExitStack() as made:
        yield made


@pytest.fixture
async def ends(stack, monkeypatch):
    monkeypatch.setattr(switch, "UNSENT_MAX", 16)
    registry, relay = MemoryRegistry(), await stack.enter_async_context(scripted_relay())
    a, b = [await stack.enter_async_context(running_endpoint(registry, relay.url)) for _ in range(2)]
    return Local(a, Side.CALLER, b), Local(b, Side.SERVICE, a)


async def listening(stack, local, redis_url):
    made = listener.Listener(local.switch, Redis.from_url(redis_url), on_report=lambda *_: None)
    stack.push_async_callback(end_tasks, [asyncio.create_task(made.run())])
    await asyncio.wait_for(made.is_known.wait(), PATIENCE_S)
    return made


def problems(made):
    return [problem.cause for problem in gateway_problems({"connections": made.status()}, None)]


async def test_an_unknown_connection_is_reset_only_after_its_program_had_time_to_register(ends, monkeypatch):
    caller, service = ends
    monkeypatch.setattr(switch, "REGISTER_S", NEVER_S)
    for _ in range(3):
        caller.send()
    await until(lambda: service.switch.counts["frame of no connection"], equals=3)
    assert not service.switch.counts["frame sent"]
    monkeypatch.setattr(switch, "REGISTER_S", 0)
    caller.send()
    assert [is_reset(frame) for frame in await until(lambda: caller.frames)] == [True]


async def test_an_offer_that_its_program_has_given_up_is_reset_at_once(ends, monkeypatch):
    caller, service = ends
    monkeypatch.setattr(switch, "REGISTER_S", NEVER_S)
    for kind in (Kind.FRAME, Kind.FORGET):
        caller.switch.from_program(caller, print, memoryview(message_head(kind, End(Side.CALLER, ID))))
    service.send()
    assert [is_reset(frame) for frame in await until(lambda: service.frames)] == [True]


def test_a_socket_gets_memory_only_for_the_token_until_that_has_arrived():
    channel, message = SocketChannel(ID, lambda: print, Counter()), b"\0\0\0\x10" + ID
    for at, byte in enumerate(message):
        buffer = channel.get_buffer(-1)
        assert (len(buffer), len(buffer.obj), channel.was_admitted) == (len(message) - at, len(message), False)
        buffer[0] = byte
        channel.buffer_updated(1)
    assert channel.was_admitted and len(channel.get_buffer(-1)) > limits.PART_BYTES_MAX


async def test_sockets_without_a_token_displace_each_other_and_no_program(stack, ends, redis_url, redis, monkeypatch):
    async def connect(first=b""):
        reader, writer = await asyncio.open_unix_connection(advert.socket)
        stack.callback(writer.close)
        writer.write(first)
        return reader, writer

    monkeypatch.setattr(listener, "TOKEN_S_MAX", NEVER_S)
    made = await listening(stack, ends[0], redis_url)
    advert = Advert.decode(await redis.get(keys.CONNECTION_ADVERT))
    reader, program = await connect(b"\0\0\0\x10" + advert.program_token)
    await reader.readexactly(4 + TOKEN_BYTES)
    strangers = [await connect() for _ in range(listener.STRANGERS_MAX + 1)]
    assert await asyncio.wait_for(strangers[0][0].read(), PATIENCE_S) == b""
    head = message_head(Kind.FRAME, ends[0].end)
    program.write(len(head).to_bytes(4) + head)
    await until(lambda: made.status()["open"], equals=1)
    assert not strangers[1][0].at_eof()


async def test_programs_use_lists_before_they_use_up_the_gateways_files(stack, ends, redis_url, monkeypatch):
    async def link():
        program = GatewayLink(redis_url, print, lambda: None, Counter())
        task = asyncio.create_task(program.run())
        stack.push_async_callback(end_tasks, [task])
        await until(lambda: program.is_linked)
        return program, task

    with monkeypatch.context() as patch:
        patch.setattr(resource, "getrlimit", lambda _: (2, 2))
        made = await listening(stack, ends[0], redis_url)
    first, running = await link()
    second, _ = await link()
    assert first.takes_services and not second.takes_services
    assert "open files" in str(problems(made))
    await end_tasks([running])
    await until(lambda: not problems(made))
    third, _ = await link()
    assert third.takes_services


@pytest.mark.slow
async def test_thousands_of_connections_can_end_in_their_turn():
    """Each ends because its peer has been silent, and thereby gives the turn to the next."""
    usage, counts = Usage(), Counter()
    peer, count = Peer(PeerBudget(usage)), sys.getrecursionlimit()
    peer.budget.add(unacknowledged=limits.PEER_BYTES)
    connections = [Connection(End(Side.CALLER, ID), peer, lambda *_: None, counts, int) for _ in range(count)]
    writes = asyncio.gather(*(one.write(bytes(limits.SMALL_BYTES + 1)) for one in connections), return_exceptions=True)
    await until(lambda: len(peer.waiting), equals=count)
    peer.budget.add(unacknowledged=-limits.PEER_BYTES)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "SILENCE_S", 0)
        peer.let_write()
    await writes
    assert (counts["reset"], usage.unacknowledged) == (count, 0)


async def test_a_socket_of_serve_resets_from_the_moment_that_it_connects(stack, redis_url):
    """A killed process closes its sockets as this test does, without preparation."""
    server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    service = TcpService(
        redis_url, "db", server.getsockname(), RequestCounts(), workers=1, connections_max=1, lease_s=9
    )
    (await service._connect(Turn({}, 1), 0)).close()
    with server.accept()[0] as accepted, pytest.raises(ConnectionResetError):
        accepted.recv(1)


async def test_a_socket_of_forward_resets_from_the_moment_that_it_is_accepted(stack, redis_url):
    server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    forwarder = Forwarder(redis_url, [server], Target(1, "db", PATIENCE_S), 1)
    stack.push_async_callback(asyncio.wait_for, asyncio.create_task(forwarder.run()), PATIENCE_S)
    stack.callback(forwarder.stop)
    await forwarder.listening.wait()
    with socket.create_connection(server.getsockname(), PATIENCE_S) as client:  # this blocks the forwarder
        server.setblocking(True)
        server.accept()[0].close()
        server.setblocking(False)
        with pytest.raises(ConnectionResetError):
            client.recv(1)


async def test_a_missing_socket_is_a_problem(stack, ends, redis_url, monkeypatch, tmp_path):
    monkeypatch.setattr(listener, "_socket_address", partial(nullcontext, str(tmp_path / "no/socket")))
    (text,) = problems(await listening(stack, ends[0], redis_url))
    assert f"no local socket ({os.strerror(errno.ENOENT)})" in text


async def test_dropped_frames_are_a_problem_for_a_while(stack, ends, redis_url, monkeypatch):
    monkeypatch.setattr(listener, "DROPPING_S", NEVER_S)
    made = await listening(stack, ends[0], redis_url)
    assert problems(made) == []
    for _ in range(2 * switch.UNSENT_MAX):
        ends[0].send()
    assert ["are being dropped" in text for text in problems(made)] == [True]
    monkeypatch.setattr(listener, "DROPPING_S", 0)
    assert problems(made) == []
