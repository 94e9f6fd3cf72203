"""The floor under px: a fixed leader sends JSON batches over QUIC; all three write, with a checksum, and sync.

No election, no table of clients, no output. `python -m tests.benchmarks.px_skeleton CONFIG.json`; alpha leads.
"""

import asyncio
import os
import sys
from collections import deque
from pathlib import Path

import orjson

from rmb_peer.px.settings import read_settings
from rmb_peer.px.storage.blocks import NO_HASH, pack
from rmb_peer.px.transport.handshake import frame, read_frame
from rmb_peer.px.transport.quic import QuicCarrier
from rmb_peer.px.transport.streams import a_task_each
from rmb_peer.runtime.files.line_splitter import LineSplitter
from rmb_peer.runtime.network.unix_socket import socket_address
from rmb_peer.runtime.processes.server import event_loop_factory


async def serve(settings) -> None:
    settings.data.mkdir()
    file, carrier = os.open(settings.data / "log", os.O_WRONLY | os.O_CREAT), QuicCarrier(settings)

    def store(batch: bytes) -> None:
        os.write(file, pack(NO_HASH, batch))
        os.fdatasync(file)

    async def follow(stream) -> None:
        while True:
            if batch := await read_frame(stream.reader, 1 << 24):
                orjson.loads(batch)
                store(batch)
                stream.write(b".")

    if settings.name == "alpha":
        await lead(settings, [await carrier.connect(peer) for peer in settings.peers], store)
    with a_task_each(follow) as begin:
        await carrier.listen(begin)
        settings.socket.touch()
        await asyncio.Event().wait()


async def lead(settings, followers, store) -> None:
    waiting, chosen = deque(), 0

    async def take(reader, writer) -> None:
        splitter = LineSplitter(1 << 20)
        while chunk := await reader.read(1 << 18):
            questions = list(map(orjson.loads, splitter.feed(chunk)))
            batch = orjson.dumps([question["data"] for question in questions])
            waiting.append((writer, questions))
            for stream in followers:
                stream.write(frame(batch))
            asyncio.get_running_loop().call_soon(store, batch)
        writer.close()

    async def count_votes(stream) -> None:
        nonlocal chosen
        votes = 0
        while more := await stream.reader.read(1024):
            votes += len(more)
            while chosen < votes:
                chosen += 1
                writer, questions = waiting.popleft()
                writer.write(b"".join([b'{"seq":%d,"number":%d}\n' % (one["seq"], chosen) for one in questions]))

    async def keep_alive(stream) -> None:
        while True:
            stream.write(frame(b""))
            await asyncio.sleep(1)

    with socket_address(settings.socket) as address:
        await asyncio.start_unix_server(take, address, limit=1 << 18)
    await asyncio.gather(*map(count_votes, followers), *map(keep_alive, followers))


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=event_loop_factory()) as runner:
        runner.run(serve(read_settings(Path(sys.argv[1]))))
