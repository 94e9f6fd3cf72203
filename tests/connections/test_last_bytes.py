"""The end of a stream whose reader pauses: it is not confirmed early, and not discarded late."""

import asyncio
import socket

import pytest

from rmb_peer.connections.connection import Reset
from rmb_peer.connections.pipes import LAST_BYTES_S, TcpPipe, join
from tests.connections.test_sharing import Link
from tests.connections.test_sharing import _virtual_clock as _virtual_clock

PAUSE_S = 40 * LAST_BYTES_S


class Printer:
    """A pipe that takes nothing until it has paper."""

    def __init__(self):
        self.has_paper = asyncio.Event()
        self.replies = asyncio.Queue()
        self.printed = b""

    async def read(self, _bytes_max):
        return await self.replies.get()

    async def write(self, data):
        await self.has_paper.wait()
        self.printed += data

    def write_end(self):
        self.printed += b"."


async def paused_job(link, *, half_closes, is_whole=True):
    client, server = link.connect()
    printer = Printer()
    if half_closes:
        printer.replies.put_nowait(b"")
    joined = asyncio.create_task(join(printer, server, "the printer"))
    await client.write(b"page")
    if is_whole:
        client.write_end()
    await asyncio.sleep(PAUSE_S)
    return client, printer, joined


@pytest.mark.parametrize("resumes", [False, True])
def test_the_writer_learns_whether_its_last_bytes_were_passed_on(resumes):
    async def check():
        client, printer, joined = await paused_job(link, half_closes=True)
        if resumes:
            printer.has_paper.set()
            await asyncio.gather(joined, client.wait_ended())
            assert printer.printed == b"page."
        else:
            joined.cancel()
            with pytest.raises(Reset):
                await client.wait_ended()

    (link := Link(0.1)).run(check())


@pytest.mark.parametrize("half_closes", [False, True])
def test_a_whole_stream_outlasts_its_writer(half_closes):
    async def check():
        client, printer, joined = await paused_job(link, half_closes=half_closes)
        client.close()
        await asyncio.sleep(PAUSE_S)
        printer.has_paper.set()
        await asyncio.wait([joined])
        assert (joined.exception() is None) == half_closes
        assert printer.printed == b"page."

    (link := Link(0.1)).run(check())


@pytest.mark.parametrize("reason", ["truncated", "denied", "replies"])
def test_other_resets_do_not_wait_for_the_reader(reason):
    async def check():
        client, printer, joined = await paused_job(link, half_closes=False, is_whole=reason != "truncated")
        client.close(403 if reason == "denied" else 502)
        await asyncio.sleep(1)
        if reason == "replies":
            printer.replies.put_nowait(b"no paper")
        with pytest.raises(Reset):
            await joined

    (link := Link(0.1)).run(check())


async def test_a_failure_leaves_a_whole_stream_in_the_kernel():
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as own:
        pipe = TcpPipe(own)
        sent_bytes = own.send(bytes(2**23))
        pipe.write_end()
        with listener.accept()[0] as other, other.makefile("rb") as reader:
            pipe.close(cleanly=False)
            assert len(reader.read()) == sent_bytes
