"""A node that behaves as the original px does, beside members on the same port."""

import asyncio
import json
import logging
import ssl
from dataclasses import replace

import pytest

from tests.support.ports import server_port
from tests.support.waiting import PATIENCE_S

pytest.importorskip("qh3", reason="the original px speaks QUIC only")

from qh3.asyncio import connect, serve
from qh3.quic.configuration import QuicConfiguration

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.commands.bootstrap import make_cluster
from rmb_peer.px.core.events import LeftOut
from rmb_peer.px.core.legacy_wire import PAXOS, GuestMessage, Ping, Pong, Splitter, encode
from rmb_peer.px.settings import read_settings
from rmb_peer.px.transport import legacy_nodes
from rmb_peer.px.transport.peers import MemberLinks
from rmb_peer.px.transport.streams import ALPN


class Original:
    """Dials the member, writes on that line, and reads what comes on the one that the member has dialled."""

    def __init__(self, settings) -> None:
        self.settings = settings
        self.heard: asyncio.Queue[GuestMessage] = asyncio.Queue()

    async def listen(self):
        configuration = QuicConfiguration(is_client=False, alpn_protocols=["h3"])
        configuration.load_cert_chain(self.settings.certificate, self.settings.key)
        return await serve("127.0.0.1", self.settings.port, configuration=configuration, stream_handler=self.accept)

    def accept(self, reader, writer) -> None:
        assert writer.get_extra_info("stream_id") % 4 == 2, "the original accepts one-way streams only"
        writer.close()
        self.reading = asyncio.ensure_future(self.read(reader))

    async def read(self, reader) -> None:
        splitter = Splitter()
        while data := await reader.read(1 << 16):
            for message in splitter.feed(data):
                self.heard.put_nowait(message)

    async def hear(self, kind: type) -> GuestMessage:
        async with asyncio.timeout(PATIENCE_S):
            while not isinstance((message := await self.heard.get()).content, kind):
                pass
        return message


@pytest.mark.slow
@pytest.mark.parametrize("silent_at_first", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_the_original_gets_its_pongs_and_no_votes(tmp_path, caplog, silent_at_first) -> None:
    """Its pings are answered, ours reach it, and its Paxos is told once in the log."""
    caplog.set_level(logging.INFO, "rmb")
    ports = server_port(), server_port()
    configs = make_cluster(tmp_path / "c", [f"{n}=127.0.0.1:{p}" for n, p in zip(("new", "old"), ports, strict=True)])
    ours, theirs = map(read_settings, configs)
    original = Original(theirs)
    server = await original.listen()
    told = []
    links = MemberLinks(
        ours,
        pb.Card(member="new#1"),
        tell=told.append,
        join=pytest.fail,
        trusts=lambda member: True,
        round_trip_s=lambda member: 0.0,
        removals=lambda: None,
    )
    running = asyncio.ensure_future(links.run())
    try:
        assert await original.hear(Ping) == GuestMessage("new", "old", Ping(1, "are you there?"))
        configuration = QuicConfiguration(alpn_protocols=["h3"], server_name="new", cafile=str(theirs.roots))
        async with connect("127.0.0.1", ours.port, configuration=configuration) as connection:
            if silent_at_first:  # for longer than a member may be
                async with connect(
                    "127.0.0.1", ours.port, configuration=replace(configuration, alpn_protocols=[ALPN])
                ) as later:
                    await asyncio.wait_for(later.wait_closed(), 20)
            _, writer = await connection.create_stream(is_unidirectional=True)
            vote = {"from": "old", "to": "new", "content": {PAXOS[0]: {"ballot": {"leader": "old", "number": 3}}}}
            writer.write(2 * (json.dumps(vote).encode() + b"\r"))
            writer.write(encode(GuestMessage("stranger", "new", Ping(6, ""))))
            writer.write(encode(GuestMessage("old", "new", Ping(7, ""))))
            assert (await original.hear(Pong)).content.seqnum == 7
            writer.write(encode(GuestMessage("old", "new", Pong(1, "yes"))))
            assert (await original.hear(Ping)).content.seqnum in (1, 2)
            writer.close()
        assert [record.message for record in caplog.records].count("ignoring the Paxos messages of an original px") == 1
        assert set(told) == {LeftOut("old")}, "a guest is no member, and founding does not wait for it"
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        server.close()


async def test_a_guest_is_closed_at_its_first_invalid_lines() -> None:
    """The rest of its input is not parsed."""
    reader, served = asyncio.StreamReader(), legacy_nodes.Guests("new", {"old"})
    reader.feed_data(b"1\r" * 5000 + json.dumps({"from": "old", "to": "", "content": {PAXOS[0]: 0}}).encode() + b"\r")
    await asyncio.wait_for(served.serve(reader), PATIENCE_S)
    assert (served.rejected, served.paxos_messages) == (1, {})


async def test_guests_are_rejected_while_all_servers_are_members(members, monkeypatch) -> None:
    """No original px can be among them."""
    monkeypatch.setattr(legacy_nodes, "UNEXPECTED_WAIT_S", 0)
    members.make("a", carrier="quic")
    members.start("a")
    await members.vote("a")
    async with connect("127.0.0.1", members.settings("a").port, configuration=unverified()) as connection:
        await asyncio.wait_for(connection.wait_closed(), 20)
    assert members["a"].status()["guests_rejected"] == 1


async def test_guests_can_be_turned_off(members) -> None:
    """The TLS handshake then fails."""
    members.make("ab", carrier="quic", guests=False)
    members.start("a")
    await members.ask("a", status=True)
    with pytest.raises(ConnectionError):
        async with connect("127.0.0.1", members.settings("a").port, configuration=unverified()):
            pass


def unverified():
    return QuicConfiguration(alpn_protocols=["h3"], server_name="a", verify_mode=ssl.CERT_NONE)
