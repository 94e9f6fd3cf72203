"""What is gathered leaves in its order, and in any case."""

import asyncio

from rmb_peer.px.line import Line
from rmb_peer.px.streams import Stream


async def test_gathering():
    written = asyncio.Queue()
    line = Line(Stream(None, written.put_nowait, None, "tcp"), None)
    line.send(b"a", may_wait=True)
    line.decide_later(lambda: b"outdated")
    line.decide_later(lambda: b"b")
    assert written.empty()
    line.send(b"c")
    assert written.get_nowait() == b"abc"
    line.decide_later(lambda: b"outdated")
    line.decide_later(None)
    line.send(b"d", may_wait=True)
    assert await written.get() == b"d"
    line.decide_later(lambda: b"e")
    assert (await written.get(), line.sent) == (b"e", 5)
