"""The released constructors of px's connections still take their arguments."""

import asyncio
from pkgutil import resolve_name

import pytest

from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.commands.bootstrap import make_cluster
from rmb_peer.px.settings import read_settings
from rmb_peer.px.transport.streams import Stream

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.mark.parametrize("name", ["rmb_peer.px.line:Line", "rmb_peer.px.transport.connection:Connection"])
async def test_a_connection(name):
    stream = Stream(asyncio.StreamReader(), len, pytest.fail, "tcp")
    assert resolve_name(name)(stream, pb.Card(), first=True, spare=True).is_trusted()


@pytest.mark.parametrize("name", ["rmb_peer.px.links:Links", "rmb_peer.px.transport.peers:Links"])
async def test_links(tmp_path, name):
    config, _ = make_cluster(tmp_path / "cluster", ["a=127.0.0.1:1", "b=127.0.0.1:2"])
    links = resolve_name(name)(read_settings(config), pb.Card(member="a#1"), pytest.fail, pytest.fail)
    assert (links.trusts("b#1"), links.round_trip_s("b#1"), links.removals) == (True, 0.0, None)
    assert list(links.why_not()) == ["b"]
