"""Support for nodes of the older px implementation ("guests"), which connect to the same port as members.

They exchange pings, but take no part in consensus. Such a node writes only on connections that it has dialled, so this
member sends pongs on its own outgoing connection.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Container
from contextlib import suppress

from rmb_peer.px.core.legacy_wire import GuestMessage, OwnPaxos, Ping, Pong, Splitter, encode
from rmb_peer.px.transport.streams import Stream
from rmb_peer.runtime.logs import event, get_logger

PAUSE_S = 2.0
REPEAT_S = 2.5
GUESTS_MAX = 64
MESSAGES_PER_S = 100
READ_BYTES = 1 << 12
LINE_BYTES_MAX = 32 << 10
INVALID_LINES_MAX = 8

CPU_SHARE = 0.05
"""Fraction of one CPU core that may be spent on parsing messages from all nodes of the older px implementation."""

UNEXPECTED_WAIT_S = 5.0
"""Seconds to wait before rejecting a node of the older px implementation when no such node is expected.

The node may be the replacement for a member that has just died, and the wait gives time to notice that death. A
rejected node would not connect again.
"""

_log = get_logger("px")


class Guests:
    """Handler of all connections to and from nodes of the older px implementation, which only exchange pings.

    Attributes:
        round_trip_s: the round-trip time of the last ping, by node.
        paxos_messages: the number of ignored Paxos messages, by node.
        rejected: the number of connections from such nodes that this member has closed.
    """

    def __init__(self, me: str, known: Container[str], expected: Callable[[], bool] = lambda: True) -> None:
        """Set up the exchange of pings between the member named `me` and nodes of the older px implementation.

        Messages from names that are not in `known` are ignored. `expected` returns whether connections from such nodes
        are currently accepted.
        """
        self._expected = expected
        self._parsing = asyncio.Lock()
        self.rejected = 0
        self._me = me
        self._known = known
        self._writers: dict[str, Stream] = {}
        self._pongs: dict[str, asyncio.Queue[int]] = {}
        self._serving = 0
        self.paxos_messages = Counter[str]()
        self.round_trip_s: dict[str, float] = {}

    async def visit(self, name: str, stream: Stream) -> None:
        """Ping a node of the older px implementation over an outgoing connection, until the connection ends."""
        event(_log, logging.INFO, "connected to an original px, which cannot take part in consensus", member=name)
        self._writers[name] = stream
        self._pongs[name] = asyncio.Queue(MESSAGES_PER_S)
        pinging = asyncio.ensure_future(self._ping(name))
        try:
            while await stream.reader.read(READ_BYTES):  # wait for EOF
                pass
        finally:
            pinging.cancel()
            del self._writers[name], self._pongs[name]
            self.round_trip_s.pop(name, None)

    async def _ping(self, name: str) -> None:
        loop = asyncio.get_running_loop()
        seqnum = 1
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
        if writer is not None:  # otherwise the node retries its ping
            writer.write(encode(GuestMessage(self._me, name, content)))

    async def serve(self, reader: asyncio.StreamReader) -> None:
        """Serve an incoming connection from a node of the older px implementation, within the rate limits.

        It is rejected if `GUESTS_MAX` such connections are already open, or if no such node is expected.
        """
        if self._serving >= GUESTS_MAX:
            self._reject(f"{GUESTS_MAX} guests are connected already")
            return
        self._serving += 1
        try:
            if not self._expected():
                await asyncio.sleep(UNEXPECTED_WAIT_S)
            await self._read(reader)
        finally:
            self._serving -= 1

    async def _read(self, reader: asyncio.StreamReader) -> None:
        splitter = Splitter(LINE_BYTES_MAX, INVALID_LINES_MAX)
        while self._expected():
            if not (data := await reader.read(READ_BYTES)):
                return
            async with self._parsing:
                began_s = time.thread_time()
                messages = splitter.feed(data)
                for message in messages:
                    self._take(message)
                await asyncio.sleep((time.thread_time() - began_s) / CPU_SHARE)
            if splitter.invalid >= INVALID_LINES_MAX:
                self._reject(f"it sent {INVALID_LINES_MAX} lines that are not messages of the original px")
                return
            await asyncio.sleep(len(messages) / MESSAGES_PER_S)
        self._reject("no original px is expected: all servers are connected as members, or log.guests is false")

    def _reject(self, reason: str) -> None:
        self.rejected += 1
        if self.rejected.bit_count() == 1:  # powers of two, so that a client cannot flood the log
            event(_log, logging.WARNING, "closed an unauthenticated connection", reason=reason, total=self.rejected)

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
                event(_log, logging.WARNING, "ignoring the Paxos messages of an original px", member=name)
