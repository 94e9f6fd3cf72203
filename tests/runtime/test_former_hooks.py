"""A function that a program assigns to a released attribute is still called."""

from websockets.client import ClientProtocol
from websockets.frames import Frame, Opcode
from websockets.uri import parse_uri

from rmb_peer.endpoint.sealing.format_pins import FormatPin, FormatPins
from rmb_peer.protocol.address import Address
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.transport.client_socket import ClientSocket
from tests.support.relay import Directory


def assigned(owner, name):
    calls = []
    setattr(owner, name, lambda *arguments: calls.append(arguments))
    return calls


def test_a_changed_pin():
    calls = assigned(pins := FormatPins(), "on_change")
    pins.put(Address(7), FormatPin())
    assert [name for name, _ in calls] == [b"7"]


async def test_a_changed_record():
    calls = assigned(cache := CachedRegistry(MemoryRegistry()), "on_change")
    cache.invalidate(twin := Directory(7).twins[7])
    assert calls == [(twin,)]


async def test_a_changed_table_of_names():
    calls = assigned(names := SiteNames(MemoryRegistry(), {}), "on_change")
    names._labels.put(7, "lisbon", pinned=False)
    assert calls == [()]


async def test_pings_and_pongs():
    socket = ClientSocket(ClientProtocol(parse_uri("ws://relay")))
    pings, pongs = assigned(socket, "on_ping"), assigned(socket, "on_pong")
    for opcode in (Opcode.PING, Opcode.PONG):
        socket._frame(Frame(opcode, b"x"))
    assert (pings, pongs) == ([(0, b"x")], [(b"x",)])
