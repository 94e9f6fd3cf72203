"""A member inside another program."""

import asyncio

from rmb_peer.px.dev import _free_ports
from rmb_peer.px.founding import make_cluster
from rmb_peer.px.node import Node
from rmb_peer.px.settings import read_settings


class Words:
    name = "words/1"

    def __init__(self) -> None:
        self.words = []

    def apply(self, number: int, data: bytes) -> None:
        self.words.append(data)


async def test_an_application_is_built_again_at_each_start(tmp_path_factory) -> None:
    """In a cluster of one."""
    folder = tmp_path_factory.mktemp("px") / "c"
    [config] = make_cluster(folder, [f"a=127.0.0.1:{_free_ports(1)[0]}"], {"carrier": "tcp"})
    for number in (1, 2):
        node = Node(read_settings(config), words := Words())
        running = asyncio.ensure_future(node.run())
        assert await node.submit(b"word") == number
        assert words.words == [b"word"] * number
        node.stop()
        await running
