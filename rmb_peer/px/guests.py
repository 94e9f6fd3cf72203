"""Nodes of the original px on the same port. They ping, and are pinged; they are no members, and agree on nothing.

A node writes only on the line that it has dialled itself, so the answer to a ping leaves on ours.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Container
from contextlib import suppress

from rmb_peer.px.core.guest_wire import GuestMessage, OwnPaxos, Ping, Pong, Splitter, encode
from rmb_peer.px.streams import Stream
from rmb_peer.runtime.logs import event, get_logger

PAUSE_S = 2.0
REPEAT_S = 2.5
GUESTS_MAX = 64
MESSAGES_PER_S = 100
READ_BYTES = 1 << 16

_log = get_logger("px")


class Guests:
    """Everything between this member and such nodes.

    Attributes:
        round_trip_s: of the last ping, for each node.
        paxos_messages: how many of its own Paxos each has sent.
    """

    def __init__(self, me: str, known: Container[str]) -> None:
        """`known`: the names in the configuration file; others are ignored."""
        self._me = me
        self._known = known
        self._writers: dict[str, Stream] = {}
        self._pongs: dict[str, asyncio.Queue[int]] = {}
        self._serving = 0
        self.paxos_messages = Counter[str]()
        self.round_trip_s: dict[str, float] = {}

    async def visit(self, name: str, stream: Stream) -> None:
        """Ping a node that we have dialled, until the connection ends."""
        event(_log, logging.INFO, "an original px is there; it cannot take part in the agreed order", member=name)
        self._writers[name] = stream
        self._pongs[name] = asyncio.Queue(MESSAGES_PER_S)
        pinging = asyncio.ensure_future(self._ping(name))
        try:
            await stream.reader.read()  # nothing comes but the end
        finally:
            pinging.cancel()
            del self._writers[name], self._pongs[name]
            self.round_trip_s.pop(name, None)

    async def _ping(self, name: str) -> None:
        loop, seqnum = asyncio.get_running_loop(), 1
        while True:
            begun_s = loop.time()
            self._write(name, Ping(seqnum, "are you there?"))
            with suppress(TimeoutError):
                async with asyncio.timeout(REPEAT_S):
                    while await self._pongs[name].get() != seqnum:
                        pass
                self.round_trip_s[name] = loop.time() - begun_s
                seqnum += 1
                await asyncio.sleep(PAUSE_S)

    def _write(self, name: str, content: Ping | Pong) -> None:
        writer = self._writers.get(name)
        if writer is not None:  # else it pings again
            writer.write(encode(GuestMessage(self._me, name, content)))

    async def serve(self, reader: asyncio.StreamReader) -> None:
        """Answer a node that has dialled us."""
        if self._serving >= GUESTS_MAX:
            return
        self._serving += 1
        splitter = Splitter()
        try:
            while data := await reader.read(READ_BYTES):
                messages = splitter.feed(data)
                for message in messages:
                    self._take(message)
                await asyncio.sleep(len(messages) / MESSAGES_PER_S)
        finally:
            self._serving -= 1

    def _take(self, message: GuestMessage) -> None:
        name, _, content = message
        if name not in self._known:
            return
        if isinstance(content, Ping):
            self._write(name, Pong(content.seqnum, "yes"))
        elif isinstance(content, Pong):
            if name in self._pongs and not self._pongs[name].full():
                self._pongs[name].put_nowait(content.seqnum)
        elif isinstance(content, OwnPaxos):
            self.paxos_messages[name] += 1
            if self.paxos_messages[name] == 1:
                event(
                    _log, logging.WARNING, "an original px asks for votes in its own Paxos; it gets none", member=name
                )
