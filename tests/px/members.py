"""Members inside the test's event loop, with real journals and connections."""

import asyncio
import json
from contextlib import asynccontextmanager, closing

from rmb_peer.px.commands.bootstrap import make_cluster
from rmb_peer.px.node import Node
from rmb_peer.px.settings import read_settings
from rmb_peer.runtime.network.unix_socket import socket_address
from tests.support.ports import server_port
from tests.support.waiting import until


class Words:
    """An application that keeps the beginning of every message."""

    name = "words/1"

    def __init__(self) -> None:
        self.words, self.loads = [], 0

    def apply(self, number: int, data: bytes) -> None:
        assert number == len(self.words) + 1
        self.words.append(data[:8].decode().strip())

    def snapshot(self):
        return json.dumps(self.words).encode

    def load(self, state: bytes) -> None:
        self.words, self.loads = json.loads(state), self.loads + 1


class Members:
    """Each letter is a member's name."""

    def __init__(self, folder) -> None:
        self.folder = folder
        self.nodes, self.words, self.tasks = {}, {}, {}

    def __getitem__(self, name: str) -> Node:
        return self.nodes[name]

    def make(self, names: str, **log) -> None:
        places = [f"{name}=127.0.0.1:{server_port()}" for name in names]
        make_cluster(self.folder, places, {"carrier": "tcp", "beat_ms": 20, **log})

    def settings(self, name: str):
        return read_settings(self.folder / f"{name}.json")

    def edit(self, name: str, change) -> None:
        path = self.folder / f"{name}.json"
        change(content := json.loads(path.read_text()))
        path.write_text(json.dumps(content))

    def start(self, names: str) -> None:
        for name in names:
            self.words[name] = Words()
            self.nodes[name] = Node(self.settings(name), self.words[name])
            self.tasks[name] = asyncio.ensure_future(self[name].run())

    async def stop(self, names: str) -> None:
        for name in names:
            self.nodes.pop(name).stop()
        await asyncio.gather(*(self.tasks.pop(name) for name in names))

    async def vote(self, names: str) -> None:
        """Until all of these know that exactly they do."""

        def knows(status) -> bool:
            return status["votes"] and status["voters"] == list(names) and not status["lost_disks"]

        await until(lambda: all(knows(self[name].status()) for name in names))

    async def fill(self, name: str, count: int) -> None:
        for number in range(count):
            await self[name].submit(b"%-8000d" % number)

    @asynccontextmanager
    async def socket(self, name: str):
        await until(self.settings(name).socket.exists)
        with socket_address(self.settings(name).socket) as address:
            reader, writer = await asyncio.open_unix_connection(address)
        with closing(writer):
            yield reader, writer

    async def ask(self, name: str, count: int = 1, **question) -> list:
        async with self.socket(name) as (reader, writer):
            writer.write(json.dumps(question).encode() + b"\n")
            return [json.loads(await reader.readline()) for _ in range(count)]
