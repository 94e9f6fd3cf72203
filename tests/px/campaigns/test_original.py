"""Members that start from configuration files of the original px, beside a node that pings as the original does."""

import asyncio
import json
import time
from contextlib import AsyncExitStack
from importlib import import_module

import pytest

from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.px.campaigns.cluster import THREE, cluster, short_and_long, start
from tests.px.campaigns.verdict import findings
from tests.px.campaigns.writers import writing
from tests.support.waiting import PATIENCE_S, until

PING_S = 2


class Original:
    """Sends on one-way streams that it has opened, and reads those of the others."""

    def __init__(self, library: str, files) -> None:
        self._quic = pytest.importorskip(f"{library}.asyncio")
        self._configuration = import_module(f"{library}.quic.configuration").QuicConfiguration
        self._files = files
        self._streams = {}
        self.tasks = []
        self.pongs = dict.fromkeys(THREE, 0)

    async def listen(self):
        configuration = self._configuration(is_client=False, alpn_protocols=["h3"], idle_timeout=30)
        configuration.load_cert_chain(*(self._files.config.with_suffix(end) for end in (".pem", ".key")))
        return await self._quic.serve(
            "127.0.0.1",
            self._files.port,
            configuration=configuration,
            stream_handler=lambda reader, writer: self.tasks.append(asyncio.create_task(self._read(reader, writer))),
        )

    async def _read(self, reader, writer) -> None:
        writer.transport.is_closing = lambda: True  # a one-way stream has nothing to close on this side
        unread = b""
        while data := await reader.read(4096):
            *messages, unread = (unread + data).split(b"\r")
            for message in map(json.loads, messages):
                [(kind, content)] = message["content"].items()
                if kind == "Ping":
                    self._send(message["from"], "Pong", content["seqnum"])
                elif (kind, content["seqnum"]) == ("Pong", self.pongs[message["from"]] + 1):
                    self.pongs[message["from"]] += 1

    async def ping(self, member) -> None:
        roots = str(member.config.with_name("root.pem"))
        configuration = self._configuration(alpn_protocols=["h3"], server_name=member.name, cafile=roots)
        async with AsyncExitStack() as last, AsyncExitStack() as stack:
            connecting = self._quic.connect("127.0.0.1", member.port, configuration=configuration)
            connection = await stack.enter_async_context(connecting)
            last.callback(connection._transport.close)  # the library does not, if it is cancelled while it closes
            _, self._streams[member.name] = await connection.create_stream(is_unidirectional=True)
            try:
                while True:
                    self._send(member.name, "Ping", self.pongs[member.name] + 1)
                    await asyncio.sleep(PING_S)
            finally:
                self._streams.pop(member.name).close()

    def _send(self, to: str, kind: str, number: int) -> None:
        if to in self._streams:
            message = {"from": "old", "to": to, "content": {kind: {"seqnum": number, "message": ""}}}
            self._streams[to].write(json.dumps(message).encode() + b"\r")


@pytest.mark.ci_rows("aioquic-short")
@short_and_long
@pytest.mark.parametrize("library", ["qh3", "aioquic"])
async def test_it_gets_its_pongs_and_the_order_does_not_notice(seconds: int, library: str) -> None:
    """The cluster is founded without it, although every file names it."""
    async with cluster([*THREE, "old"]) as (*members, files):
        original = Original(library, files)
        server = await original.listen()
        try:
            for member in members:
                member.configure(log=None)
            await start(members)
            original.tasks += [asyncio.create_task(original.ping(member)) for member in members]
            began_s = time.monotonic()
            async with writing(members) as writers:
                await until(lambda: min(original.pongs.values()) > seconds // PING_S, seconds + PATIENCE_S)
            print(f"{original.pongs} pongs in {time.monotonic() - began_s:.0f} s, {len(writers.confirmed)} messages")
            status = await members[0].until(lambda status: "old" in status["guests_ms"])
            assert status["voters"] == list(THREE)
            await until(lambda: all(one.printed.count(b"\n") >= len(writers.confirmed) for one in members))
            outputs = {member.name: list(enumerate(member.printed.splitlines(), 1)) for member in members}
            assert findings(outputs, set(writers.confirmed), writers.confirmed) == []
        finally:
            await end_tasks(original.tasks)
            server.close()
