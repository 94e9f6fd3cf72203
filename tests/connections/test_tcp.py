"""`forward` and `serve --tcp` between real gateways and a relay."""

import asyncio
import os
import random
import signal
import socket
import struct
import sys
from contextlib import AsyncExitStack, suppress
from fnmatch import fnmatch
from pathlib import Path

import pytest
import pytest_asyncio

from rmb_peer.apps import rights
from rmb_peer.cli import main
from rmb_peer.connections import gateway_link, tcp_service, turns, waiting_client
from rmb_peer.connections.channels import ListChannel
from rmb_peer.connections.connections import Connections, NoGateway
from rmb_peer.connections.core import frames, limits
from rmb_peer.connections.core.frames import Kind, Side, parse_message
from rmb_peer.connections.forwarder import Forwarder, Target
from rmb_peer.connections.local_buffers import SEGMENT_BYTES
from rmb_peer.connections.pipes import reset_on_close
from rmb_peer.connections.tcp_service import TcpService
from rmb_peer.gateway.builtin_commands.offered_commands import read_offered
from rmb_peer.monitoring.request_counts import RequestCounts
from rmb_peer.queues import keys
from rmb_peer.runtime.concurrency.tasks import AGAIN_S
from rmb_peer.sdk import Client, RemoteError, Service, request_reader
from rmb_peer.sdk.errors import StoreUnavailable
from tests.sdk.test_service import serving
from tests.support.ipv6 import hosts_without_ipv6 as hosts_without_ipv6
from tests.support.ipv6 import needs_ipv6
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.programs import Program, network, running
from tests.support.waiting import NEVER_S, PATIENCE_S, until, until_slowly

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

DATA = random.Random(1).randbytes(3_000_000)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    """The caller's rules let the serving site call nothing."""
    config = tmp_path_factory.mktemp("tcp") / "gateway.toml"
    config.touch()
    async with network(
        config.parent, ("--name", "porto", "--allow", "99:nothing"), ("--name", "lisbon", "--config", str(config))
    ) as net:
        yield net, config


class Setup:
    """A TCP server at the second site, whose accepted connections the test gets."""

    def __init__(self, net, config, stack):
        self.net, self.config, self.stack = net, config, stack
        self.near, self.far = net.sites
        self.accepted = asyncio.Queue()

    async def listen(self, host="127.0.0.1"):
        def accept(reader, writer):
            self.abort_at_end(writer)
            self.accepted.put_nowait((reader, writer))

        server = await asyncio.start_server(accept, host, 0)
        self.stack.callback(server.close)
        self.server_port = server.sockets[0].getsockname()[1]

    async def serve(self, port=None, command="db", connections_max=1000, host="127.0.0.1", drain_s=0, query=""):
        self.service = TcpService(
            self.far.store.url + query, command, (host, port or self.server_port), RequestCounts(), workers=4,
            connections_max=connections_max, lease_s=30, drain_s=drain_s,
        )  # fmt: skip
        await self.stack.enter_async_context(serving(self.service))

        async def has_worker():
            offered = await read_offered(self.far.redis.execute_command)
            return any(one.command == command and one.workers for one in offered.commands)

        await until(has_worker)

    async def forward(self, command="db", site=None, drain_s=0, **options):
        listener = self.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        target = Target(self.far.twin, command, PATIENCE_S, **options)
        self.forwarder = Forwarder((site or self.near).store.url, [listener], target, 1000, drain_s)
        self.stack.push_async_callback(asyncio.wait_for, asyncio.create_task(self.forwarder.run()), PATIENCE_S)
        self.stack.callback(self.forwarder.stop)
        self.port = listener.getsockname()[1]

    async def connect(self):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.abort_at_end(writer)
        return reader, writer

    def abort_at_end(self, writer):
        self.stack.callback(writer.close)  # keeps the writer, which warns if it is collected while open
        self.stack.callback(writer.transport.abort)

    async def pair(self):
        """Return the client's and the server's streams of a connection that works."""
        client = await self.connect()
        server = await asyncio.wait_for(self.accepted.get(), PATIENCE_S)
        await exchange(client, server, b"hello")
        return client, server

    async def stdio(self, stdout=-1):
        """Return the process of `forward --stdio`, and the server's streams once a byte has reached it."""
        words = ("-m", "rmb_peer", "forward", "--stdio", "lisbon", "db", "-r", self.near.store.url)
        source, sink = os.pipe()
        self.input = self.stack.enter_context(os.fdopen(sink, "wb", 0))
        process = await asyncio.create_subprocess_exec(sys.executable, *words, stdin=source, stdout=stdout, stderr=-1)
        os.close(source)
        self.stack.callback(lambda: process.returncode is None and process.kill())
        self.input.write(b"?")
        server = await asyncio.wait_for(self.accepted.get(), PATIENCE_S)
        await server[0].readexactly(1)
        return process, server

    async def reload(self, text):
        self.config.write_text(text)
        self.far.gateway.events.clear()
        os.kill(self.far.gateway.pid, signal.SIGHUP)
        await self.far.gateway.event("configuration reloaded")

    async def is_rejected(self, caplog, words):
        with pytest.raises(ConnectionResetError):
            await (await self.connect())[0].read()
        assert words in repr([getattr(record, "fields", "") for record in caplog.records])


@pytest_asyncio.fixture(loop_scope="module")
async def setup(shared):
    async with AsyncExitStack() as stack:
        made = Setup(*shared, stack)
        await made.listen()
        yield made


async def exchange(client, server, data):
    for (_, writer), (reader, _) in ((client, server), (server, client)):
        writer.write(data)
        is_intact = await asyncio.wait_for(reader.readexactly(len(data)), PATIENCE_S) == data
        assert is_intact


async def is_reset(*ends):
    for reader, _ in ends:
        with pytest.raises(ConnectionResetError):
            await asyncio.wait_for(reader.read(), PATIENCE_S)


@pytest.mark.parametrize("ending", ["finished", "second signal", "time is over"])
async def test_connections_drain_and_leave_one_line_at_each_end(setup, caplog, ending):
    def lines(word):
        return [one for one in caplog.records if one.msg.startswith(word)]

    caplog.set_level("INFO", "rmb")
    drain_s = 0.01 if ending == "time is over" else 3600
    await setup.serve(drain_s=drain_s)
    await setup.forward(drain_s=drain_s)
    client, server = await setup.pair()
    client[1].write(b"!")
    await server[0].readexactly(1)
    setup.service.stop()
    setup.forwarder.stop()
    if ending != "time is over":
        await until(lambda: len(lines("waiting for open connections")) == 2)
        socket.create_server(("127.0.0.1", setup.port)).close()
    if ending == "finished":
        for (_, writer), (reader, _) in ((client, server), (server, client)):
            writer.write_eof()
            assert await reader.read() == b""
    else:
        if ending == "second signal":
            setup.service.abort()
        await is_reset(client, server)
    await until(lambda: len(lines("connection ")) == 2)
    found = {
        tuple(map(one.fields.get, ("site", "command", "sent_bytes", "received_bytes"))) for one in lines("connection ")
    }
    assert found == {("porto", "db", 5, 6), (str(setup.far.twin), "db", 6, 5)}
    assert len(lines("connection closed")) == (2 if ending == "finished" else 0)


@pytest.fixture(params=["socket", "lists"])
def channel(request, monkeypatch):
    use_socket = gateway_link.GatewayLink._use_socket

    def use_socket_of_another_host(link, advert):
        return use_socket(link, advert._replace(socket="/nowhere/socket"))

    if request.param == "lists":
        monkeypatch.setattr(gateway_link.GatewayLink, "_use_socket", use_socket_of_another_host)
    return request.param


async def test_each_direction_ends_by_itself_and_redis_sees_no_byte(setup, channel):
    async def received_by_redis():
        return (await setup.far.redis.info("stats"))["total_net_input_bytes"]

    await setup.serve()
    await setup.forward()
    data, before = b"SELECT salary" * 1000 + DATA, await received_by_redis()
    client, server = await setup.pair()
    for (_, writer), (reader, _) in ((client, server), (server, client)):
        writer.write(data)
        writer.write_eof()
        is_intact = await reader.read() == data
        assert is_intact
    await until(lambda: 'rmb_connection_events_total{event="completed"} 1' in setup.service.metrics())
    await until(lambda: "rmb_connections 0" in setup.forwarder.metrics())
    files = list(setup.config.parent.glob("site*/**/*.aof"))
    assert files and not any(b"SELECT salary" in file.read_bytes() for file in files)
    assert (await received_by_redis() - before > len(DATA)) == (channel == "lists")


@pytest.mark.smoke
async def test_a_site_connects_to_its_own_service(setup):
    await setup.serve()
    await setup.forward(site=setup.far)
    await exchange(*await setup.pair(), DATA)


async def test_a_reader_that_pauses_stops_its_writer_and_no_other_connection(setup):
    await setup.serve()
    await setup.forward()
    (client, server), written = await setup.pair(), 0
    with suppress(TimeoutError):
        while written < 40:
            server[1].write(DATA)
            written += 1
            await asyncio.wait_for(server[1].drain(), 1)
    assert written < 30  # the credit, and the buffers of four sockets
    await exchange(*await setup.pair(), DATA)
    assert all([await client[0].readexactly(len(DATA)) == DATA for _ in range(written)])


async def test_a_reset_follows_the_bytes_before_it(setup):
    await setup.serve()
    await setup.forward()
    with socket.create_connection(("127.0.0.1", setup.port), PATIENCE_S) as client:
        reader, writer = await setup.accepted.get()
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.sendall(b"?")
        await reader.readexactly(1)
        writer.write(b"FATAL")
        writer.close()
        assert await asyncio.to_thread(client.recv, 9) == b"FATAL"
        with pytest.raises(ConnectionResetError):
            await asyncio.to_thread(client.recv, 9)


@pytest.mark.ci_rows("relay")
@pytest.mark.parametrize("victim", ["relay", "near", "far"])
async def test_a_transfer_survives_a_kill(setup, victim):
    await setup.serve()
    await setup.forward()
    client, server = await setup.pair()
    program = setup.net.relay if victim == "relay" else getattr(setup, victim).gateway
    for _, writer in (client, server):
        writer.write(DATA * 10)
        writer.write_eof()
    assert len(await client[0].readexactly(len(DATA))) == len(DATA)
    await program.kill()
    await program.start()
    received = await asyncio.wait_for(asyncio.gather(client[0].read(), server[0].read()), 3 * PATIENCE_S)
    assert [received[0] == DATA * 9, received[1] == DATA * 10] == [True, True]


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_lost_final_acknowledgement_is_repeated(setup, monkeypatch, is_killed):
    """The caller's end completes, but its frames are lost; with `is_killed`, also all that its gateway knew."""

    def send_unless_lost(link, head, frame):
        _, end, _ = parse_message(memoryview(head))
        if not (is_lost and end.side is Side.CALLER and (is_killed or head[0] == Kind.FRAME)):
            send(link, head, frame)

    def outcomes():
        return [line for line in setup.service.metrics() if '"completed"' in line or '"reset"' in line]

    send, is_lost = gateway_link.GatewayLink.send, False
    monkeypatch.setattr(gateway_link.GatewayLink, "send", send_unless_lost)
    await setup.serve()
    await setup.forward()
    client, server = await setup.pair()
    client[1].write_eof()
    assert await server[0].read() == b""
    is_lost = True
    server[1].write(b"last")
    server[1].write_eof()
    assert await client[0].read() == b"last"
    await until(lambda: "rmb_connections 0" in setup.forwarder.metrics())
    setup.forwarder._connections.program.link.flush()
    is_lost = False
    if is_killed:
        await setup.near.gateway.kill()
        await setup.near.gateway.start()
    assert await until(outcomes) == ['rmb_connection_events_total{event="completed"} 1']


async def test_the_last_frames_leave_with_the_next_opening(setup, monkeypatch):
    monkeypatch.setattr(gateway_link, "LATER_S", NEVER_S)
    await setup.serve()
    await setup.forward()
    client, server = await setup.pair()
    server[1].write_eof()
    assert await client[0].read() == b""
    client[1].write_eof()
    await until(lambda: setup.forwarder._connections.program.link._later)
    await setup.pair()
    assert await server[0].read() == b""


async def test_a_program_that_stops_sends_its_final_acknowledgement(setup, channel, monkeypatch):
    flush = ListChannel.flush

    async def slow_flush(lists):
        await asyncio.sleep(3 * AGAIN_S)  # a task that takes this long to end is cancelled again
        await flush(lists)

    monkeypatch.setattr(gateway_link, "LATER_S", NEVER_S)
    monkeypatch.setattr(gateway_link, "LAST_WORDS_S_MAX", PATIENCE_S)
    await setup.serve()
    async with Client(setup.near.store.url) as client, Connections(setup.near.store.url) as connections:
        connection = await connections.open(client, setup.far.twin, "db", "tcp", PATIENCE_S)
        connection.write_end()
        reader, writer = await setup.accepted.get()
        assert await reader.read() == b""
        writer.write_eof()
        await connection.wait_ended()
        monkeypatch.setattr(ListChannel, "flush", slow_flush)
    await until(lambda: 'rmb_connection_events_total{event="completed"} 1' in setup.service.metrics())


@pytest.mark.parametrize("victim", ["serve", "forward"])
async def test_a_killed_program_gives_both_ends_a_reset(setup, victim):
    serve = Program("rmb_peer", "serve", victim, "--tcp", str(setup.server_port), "-r", setup.far.store.url)
    forward = Program("rmb_peer", "forward", "0", str(setup.far.twin), victim, "-r", setup.near.store.url)
    async with running(serve), running(forward):
        setup.port = int((await forward.event("listening"))["address"].rpartition(":")[2])
        await serve.event("serving")
        ends = await setup.pair()
        await (serve if victim == "serve" else forward).kill()
        await is_reset(*ends)
        if victim == "serve":
            await is_reset(await setup.connect())
            assert "was not run" in (await forward.event("connection failed", code=404))["reason"]
    logged = repr((serve.events, forward.events))
    assert "Traceback" not in logged and "Redis lists" not in logged


async def test_a_denied_caller_loses_its_connection_and_gets_no_other(setup, caplog):
    await setup.serve(command="other")
    await setup.forward("other")
    kept = await setup.pair()
    await setup.serve()
    await setup.forward()
    ends = await setup.pair()
    await setup.reload('deny = ["porto:db"]')
    try:
        await is_reset(*ends)
        await setup.is_rejected(caplog, "no longer allowed")
        await exchange(*kept, b"more")
    finally:
        await setup.reload("")
    assert setup.accepted.empty()


async def test_a_connection_that_cannot_be_opened_is_reset_with_a_reason(setup, caplog):
    await setup.serve(CLOSED, "down")
    await setup.forward("down")
    await setup.is_rejected(caplog, "not reachable (Connection refused)")
    plain = Service(setup.far.store.url)
    plain.add("plain", lambda request: b"text")
    await setup.stack.enter_async_context(serving(plain))
    await setup.forward("plain")
    await setup.is_rejected(caplog, "accepts no connections")
    await setup.serve(connections_max=1)
    await setup.forward()
    await setup.pair()
    await setup.is_rejected(caplog, "raise --connections-max")
    async with Client(setup.near.store.url) as client:
        with pytest.raises(RemoteError, match="use `rmb-peer forward`"):
            await client.call(setup.far.twin, "db", b"GET /")


@pytest.mark.parametrize(("site", "words"), [("near", "this site's gateway"), ("far", "the serving site's gateway")])
async def test_an_earlier_gateway_gives_a_clear_error(setup, caplog, monkeypatch, site, words):
    """Such a gateway writes no key about connections, so here the programs overlook it."""
    decode = gateway_link.Advert.decode
    hidden = await getattr(setup, site).redis.get(keys.CONNECTION_ADVERT)
    monkeypatch.setattr(gateway_link.Advert, "decode", lambda value: decode(None if value == hidden else value))
    await setup.serve()
    await setup.forward()
    await setup.is_rejected(caplog, f"{words} does not carry connections")


@pytest.mark.parametrize("is_late", [False, True])
async def test_connections_reach_the_server_in_their_order(setup, channel, monkeypatch, is_late):
    monkeypatch.setattr(frames, "FRESH_S", 0 if is_late else NEVER_S)
    monkeypatch.setattr(turns, "WAIT_S_MAX", NEVER_S)
    await setup.serve(host="localhost")
    await setup.forward()
    await setup.pair()
    for number in range(20):
        setup.stack.enter_context(socket.create_connection(("127.0.0.1", setup.port))).sendall(bytes([number]))
    async with asyncio.timeout(PATIENCE_S):
        assert [(await (await setup.accepted.get())[0].read(1))[0] for _ in range(20)] == list(range(20))


async def test_an_opening_whose_client_has_gone_does_not_reach_the_server(setup, caplog, monkeypatch):
    def has_logged(event):
        return any(record.msg == event and record.fields["code"] == 499 for record in caplog.records)

    caplog.set_level("INFO")
    await setup.serve()
    await setup.forward()
    await setup.pair()
    monkeypatch.setattr(frames, "FRESH_S", waiting_client.FIRST_LOOK_S / 2)
    os.kill(setup.far.gateway.pid, signal.SIGSTOP)
    try:
        with reset_on_close(socket.create_connection(("127.0.0.1", setup.port))) as client:
            client.sendall(b"INCR")
        await until(lambda: has_logged("connection failed"))
    finally:
        os.kill(setup.far.gateway.pid, signal.SIGCONT)
    await until(lambda: has_logged("connection reset"))
    assert {record.levelname for record in caplog.records if record.msg == "connection failed"} == {"WARNING"}
    assert setup.accepted.empty()


async def test_services_take_turns_without_a_list_and_each_stops_alone(setup, caplog):
    async def pushes():
        return [(await site.redis.info("commandstats")).get("cmdstat_lpush") for site in setup.net.sites]

    # Link first: if the gateway sees a worker's heartbeat before its announcement, it uses the list for a while.
    linked = await setup.stack.enter_async_context(Connections(setup.far.store.url))
    await until(lambda: linked.is_linked)
    await setup.forward("shared")
    await setup.serve(command="shared")
    first = setup.service
    await setup.serve(command="shared")
    assert first._connections.program is setup.service._connections.program is linked.program
    before = await pushes()
    one, other = await setup.pair(), await setup.pair()
    first.stop()
    await is_reset(*one)
    await exchange(*other, b"more")
    await setup.pair()
    assert await pushes() == before
    setup.service.stop()
    await is_reset(*other)
    await setup.is_rejected(caplog, "the request was not run")
    assert "--wait-for-service" in repr([getattr(record, "fields", "") for record in caplog.records])


async def test_a_client_may_wait_for_its_service(setup, caplog):
    await setup.forward("later", waits=True)
    client = await setup.connect()
    await until(lambda: setup.far.redis.llen("msgbus.later"))
    await setup.forward("later")
    await setup.is_rejected(caplog, "no worker")
    await setup.serve(command="later")
    await exchange(client, await asyncio.wait_for(setup.accepted.get(), PATIENCE_S), b"hello")


@pytest.mark.parametrize("ending", ["runs on", "stop", "second signal"])
async def test_a_client_that_has_written_and_closed_waits_for_its_service(setup, caplog, ending):
    async def is_in_second_attempt():
        return any(b"need-worker" not in entry for entry in await setup.far.redis.lrange(f"msgbus.{command}", 0, -1))

    command = ending.replace(" ", "-")
    await setup.forward(command)
    with socket.create_connection(("127.0.0.1", setup.port)) as client:
        client.sendall(b"line")
    await until(is_in_second_attempt)
    if ending != "runs on":
        other = await setup.connect()
        await until(lambda: len(setup.forwarder._joined) == 2 or other[0].exception())
        setup.forwarder.stop()
        await is_reset(other)
    if ending == "second signal":
        setup.forwarder.abort()
        await until(lambda: not setup.forwarder._joined)
        assert "the forward was stopped" in repr([getattr(record, "fields", "") for record in caplog.records])
        return
    await setup.serve(command=command)
    reader, writer = await asyncio.wait_for(setup.accepted.get(), PATIENCE_S)
    assert await asyncio.wait_for(reader.read(), PATIENCE_S) == b"line"
    writer.close()
    await until(lambda: not setup.forwarder._joined)
    assert ending == "stop" or setup.accepted.empty()  # the other client's opening may still arrive, without bytes


async def test_a_stopped_service_returns_the_opening_that_it_still_takes(setup, monkeypatch):
    async def stay_blocked(reader):
        """An application's login may not run CLIENT UNBLOCK."""

    async def is_blocked():
        return any(one["name"] == "leaving" and "b" in one["flags"] for one in await setup.far.redis.client_list())

    with monkeypatch.context() as patch:
        patch.setattr(request_reader.OrderedReader, "stop", stay_blocked)
        await setup.serve(command="moved", query="?client_name=leaving")
        await until(is_blocked)
        setup.service.stop()
        await setup.serve(command="moved")
        await setup.forward("moved", waits=True)
        await setup.pair()
    assert "rmb_connections 1" in setup.service.metrics()


async def test_the_wait_for_a_worker_is_not_part_of_the_time_to_connect(setup, monkeypatch):
    await setup.serve()
    await setup.forward()
    setup.service._connecting = workers = asyncio.Semaphore(0)
    with monkeypatch.context() as patch:
        patch.setattr(tcp_service, "CONNECT_S_MAX", 0)
        client = await setup.connect()
        await until(lambda: workers._waiters or client[0].exception())
    assert client[0].exception() is None
    workers.release()
    await exchange(client, await asyncio.wait_for(setup.accepted.get(), PATIENCE_S), b"hello")


async def test_a_resent_opening_is_dropped(setup, monkeypatch):
    def send_and_keep(link, head, frame):
        if head[0] == Kind.OPEN:
            sent.append((link, head, frame))
        send(link, head, frame)

    send, sent = gateway_link.GatewayLink.send, []
    monkeypatch.setattr(gateway_link.GatewayLink, "send", send_and_keep)
    monkeypatch.setattr(frames, "FRESH_S", NEVER_S)
    await setup.serve()
    await setup.forward()
    await setup.pair()
    send(*sent[0])
    await setup.pair()
    assert setup.accepted.empty()


@pytest.mark.parametrize("kind", [Kind.TRUST, Kind.ACCEPTS, Kind.OPEN])
async def test_what_an_application_can_read_permits_no_opening_on_the_socket(setup, kind):
    assert not any(fnmatch(keys.CONNECTION_TRUST, pattern) for pattern in (*rights.READ, *rights.WRITTEN))
    advert = gateway_link.Advert.decode(await setup.near.redis.get(keys.CONNECTION_ADVERT))
    reader, writer = await asyncio.open_unix_connection(advert.socket)
    setup.stack.callback(writer.close)
    for message in (advert.program_token, frames.message_head(kind, frames.NO_END) + advert.program_token):
        writer.write(len(message).to_bytes(4) + message)
    assert (await asyncio.wait_for(reader.read(), PATIENCE_S))[4:] == advert.gateway_token


async def test_the_socket_needs_the_token(setup):
    advert = gateway_link.Advert.decode(await setup.near.redis.get(keys.CONNECTION_ADVERT))
    for token, reply in ((bytes(16), b""), (advert.program_token, b"\0\0\0\x10" + advert.gateway_token)):
        reader, writer = await asyncio.open_unix_connection(advert.socket)
        setup.stack.callback(writer.close)
        writer.write(b"\0\0\0\x10" + token)
        assert await reader.read(20) == reply


@pytest.mark.parametrize("ends_cleanly", [True, False])
async def test_standard_streams_carry_one_connection(setup, ends_cleanly):
    await setup.serve()
    words = ("-m", "rmb_peer", "forward", "--stdio", "lisbon", "db", "-r", setup.near.store.url)
    process = await asyncio.create_subprocess_exec(sys.executable, *words, stdin=-1, stdout=-1, stderr=-1)
    output = asyncio.ensure_future(process.communicate(DATA))
    reader, writer = await asyncio.wait_for(setup.accepted.get(), PATIENCE_S)
    assert len(await reader.read()) == len(DATA)
    if ends_cleanly:
        writer.write(DATA)
        writer.close()
    else:
        setup.service.stop()
    out, err = await output
    expected = (True, b"", 0) if ends_cleanly else (False, b"rmb-peer forward: the service was stopped\n", 1)
    assert (out == DATA, err, process.returncode) == expected


async def test_standard_output_ends_while_standard_input_is_open(setup):
    await setup.serve()
    words = ("-m", "rmb_peer", "forward", "--stdio", "lisbon", "db", "-r", setup.near.store.url)
    process = await asyncio.create_subprocess_exec(sys.executable, *words, stdin=-1, stdout=-1)
    try:
        reader, writer = await asyncio.wait_for(setup.accepted.get(), PATIENCE_S)
        writer.write(b"first")
        writer.write_eof()
        assert await asyncio.wait_for(process.stdout.read(), PATIENCE_S) == b"first"
    finally:
        await process.communicate(b"last")
    assert (await reader.read(), process.returncode) == (b"last", 0)


async def test_standard_error_may_be_closed(setup):
    await setup.serve()
    words = (sys.executable, "-m", "rmb_peer", "forward", "--stdio", "lisbon/db", "-r", setup.near.store.url)
    process = await asyncio.create_subprocess_exec("sh", "-c", 'exec "$@" 2>&-', "sh", *words, stdin=-1, stdout=-1)
    output = asyncio.ensure_future(process.communicate(b"?"))
    reader, _ = await asyncio.wait_for(setup.accepted.get(), PATIENCE_S)
    assert await reader.read() == b"?"
    setup.service.stop()
    assert (await output, process.returncode) == ((b"", None), 1)


async def test_a_hangup_lets_the_service_end_the_connection(setup):
    """This is how ssh ends: its last message, the end of its output, and SIGHUP."""
    await setup.serve()
    process, (reader, writer) = await setup.stdio()
    process.send_signal(signal.SIGHUP)
    setup.input.write(b"bye")
    setup.input.close()
    assert await reader.readexactly(3) == b"bye"
    writer.write_eof()
    assert await reader.read() == b""
    assert (await process.communicate(), process.returncode) == ((b"", b""), 0)
    await until(lambda: 'rmb_connection_events_total{event="completed"} 1' in setup.service.metrics())


@pytest.mark.parametrize(
    ("number", "only_reads"), [(signal.SIGHUP, False), (signal.SIGHUP, True), (signal.SIGTERM, False)]
)
async def test_input_that_a_signal_cuts_off_is_reset_without_a_warning(setup, caplog, number, only_reads):
    """The signal also ends the program that writes the input."""
    caplog.set_level("INFO")
    await setup.serve()
    process, server = await setup.stdio()
    if only_reads:
        server[1].write_eof()
        assert await process.stdout.read() == b""
    process.send_signal(number)
    setup.input.close()
    await is_reset(server)
    (record,) = await until(lambda: [one for one in caplog.records if one.msg == "connection reset"])
    assert (record.levelname, record.fields["reason"]) == (
        "INFO",
        f"the client has ended the connection: {number.name}",
    )
    assert (await process.communicate(), process.returncode) == ((b"", b""), 1)


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="no /dev/full here")
async def test_a_full_disk_is_not_blamed_on_the_client(setup):
    await setup.serve()
    with Path("/dev/full").open("wb") as full:
        process, (_, writer) = await setup.stdio(full)
    setup.input.close()
    writer.write(b"data")
    _, err = await process.communicate()
    assert (err, process.returncode) == (
        b"rmb-peer forward: cannot write standard output: No space left on device\n",
        1,
    )


@needs_ipv6
@pytest.mark.usefixtures("hosts_without_ipv6")
async def test_localhost_includes_ipv6(setup):
    await setup.listen("::1")
    await setup.serve(host="localhost")
    await setup.forward()
    await setup.pair()


async def test_an_unknown_site_is_reported_at_the_start(setup):
    async with running(Program("rmb_peer", "forward", "0", "lisbn", "db", "-r", setup.near.store.url)) as forward:
        assert "no site is named lisbn" in (await forward.event("unknown site"))["reason"]


async def test_the_status_shows_the_open_connections(setup, channel):
    async def status():
        return (await run_here(main, "status", "-r", setup.near.store.url)).out.decode()

    async def is_shown():
        return f"1 open, of which {int(channel == 'lists')} use Redis lists" in await status()

    await setup.serve()
    await setup.forward()
    await setup.pair()
    await until_slowly(is_shown)


@pytest.mark.release
async def test_resets_from_both_sites_arrive_when_the_gateway_is_back(setup, monkeypatch):
    monkeypatch.setattr(limits, "KEEPALIVE_S", NEVER_S)
    await setup.serve()
    await setup.forward()
    (leaving_client, server), (client, leaving_server) = await setup.pair(), await setup.pair()
    tables = [program._connections.program.open for program in (setup.forwarder, setup.service)]
    await until(lambda: not any(one._core.unacknowledged_bytes for table in tables for one in table.values()))
    await setup.far.gateway.kill()
    for _, writer in (leaving_client, leaving_server):
        reset_on_close(writer.get_extra_info("socket"))
        writer.transport.abort()
    await until(lambda: [len(table) for table in tables] == [1, 1])
    await setup.far.gateway.start()
    await is_reset(server, client)


@pytest.mark.parametrize("absent", ["far gateway", "near gateway", "near Redis"])
async def test_with_the_wait_flag_a_client_waits_before_it_has_written(setup, monkeypatch, absent):
    await setup.serve()
    await setup.forward(waits=True)
    await setup.pair()
    connections, attempts = setup.forwarder._connections, []
    open_ = connections.open
    failures = {"near gateway": [NoGateway(501, "stopped")], "near Redis": [StoreUnavailable("", "")]}.get(absent)

    async def after_failures(*arguments, **options):
        attempts.append(options)
        if failures:
            raise failures.pop()
        return await open_(*arguments, **options)

    monkeypatch.setattr(connections, "open", after_failures)
    if absent == "far gateway":
        await setup.far.gateway.stop()
    try:
        with socket.create_connection(("127.0.0.1", setup.port)) as client:
            await until(lambda: attempts)
            client.sendall(b"report")
    finally:
        if absent == "far gateway":
            await setup.far.gateway.start()
    assert attempts[0] == {"fail_fast": False}
    reader, _ = await asyncio.wait_for(setup.accepted.get(), PATIENCE_S)
    assert await reader.read() == b"report"


@pytest.mark.release
async def test_clients_that_wait_for_the_own_gateway_keep_their_order(setup):
    await setup.serve()
    await setup.forward(waits=True)
    await setup.near.gateway.stop()
    try:
        await setup.near.redis.delete(keys.CONNECTION_ADVERT)  # as an embedded Redis would vanish
        await until(lambda: not setup.forwarder._connections.is_linked)
        for number in range(8):
            with socket.create_connection(("127.0.0.1", setup.port)) as client:
                client.sendall(b"%d" % number)
            await asyncio.sleep(0.07)  # separate timers would now be out of step
    finally:
        await setup.near.gateway.start()
    for number in range(8):
        reader, _ = await asyncio.wait_for(setup.accepted.get(), PATIENCE_S)
        assert await reader.read() == b"%d" % number


@pytest.mark.release
async def test_only_a_client_that_has_finished_writing_waits_for_an_offline_site(setup, caplog):
    await setup.serve()
    await setup.forward()
    await setup.pair()
    await setup.far.gateway.stop()
    try:
        with socket.create_connection(("127.0.0.1", setup.port)) as client:
            client.sendall(b"report")
        await setup.is_rejected(caplog, "offline")
        assert setup.forwarder._connections.counts["rejected"] == 1
    finally:
        await setup.far.gateway.start()
    reader, _ = await asyncio.wait_for(setup.accepted.get(), PATIENCE_S)
    assert await reader.read() == b"report"
    await setup.pair()
    assert setup.accepted.empty()


@pytest.mark.release
@pytest.mark.skipif(sys.platform != "linux", reason="the sizes are those of Linux")
async def test_a_local_client_gets_small_segments(setup):
    await setup.serve()
    await setup.forward()
    (_, writer), _ = await setup.pair()
    assert writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= SEGMENT_BYTES
