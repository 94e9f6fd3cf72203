"""Lines of a command's input."""

import asyncio
import os

from rmb_peer.commands.shared.input_pipe import read_lines
from tests.support.waiting import PATIENCE_S


async def test_an_oversized_line_is_yielded_once_and_before_its_end():
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb"), os.fdopen(writing, "wb", buffering=0) as pipe:
        batches = read_lines(reading, 3)
        pipe.write(b"one\r\nendless")
        assert await asyncio.wait_for(anext(batches), PATIENCE_S) == [b"one", b"endless"]
        pipe.write(b" line\ntwo")
        pipe.close()
        assert [lines async for lines in batches] == [[b"two"]]
