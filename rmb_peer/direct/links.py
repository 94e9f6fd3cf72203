"""Direct links to other gateways: one per pair, opened on demand and closed when idle.

    links.on_request("clock.", tell_time)          # async def tell_time(peer, command, payload) -> bytes
    tasks.create_task(links.run())
    try:
        answer = await links.ask(7, "clock.now", timeout_s=5)
    except NoDirectLink:
        ...                                        # send the same request through relays

Peers are identified by twin id. Without a registry, `peer_of_key` makes an id from a public key. `Peers` maps peers to
their keys and addresses.
"""

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.frames import QUESTION_BYTES_MAX, BadFrame, Question, Reply
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.direct.core.redial import RETRY_S_FIRST, Redial
from rmb_peer.direct.dispatcher import Handler, RequestDispatcher
from rmb_peer.direct.errors import NoAnswerInTime, NoDirectLink
from rmb_peer.direct.handshake import DIAL_S, Greeter, PeerConnection, Peers
from rmb_peer.direct.quic import FrameWriter, Incoming, Socket, Stream
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.errors import RmbError
from rmb_peer.runtime.concurrency.tasks import TaskSet
from rmb_peer.runtime.logs import event, get_logger

LINK_TIMEOUT_S = 3.0
"""Seconds for which a request waits for a direct link that is being opened.

After that, requests use relays until the link is up.
"""

IDLE_S = 300.0
"""Seconds without a request after which a direct link to a peer is closed."""

LOOK_EVERY_S = 5.0
"""Seconds between the checks that close idle direct connections.

The main connection to a peer may be idle for `IDLE_S`. A redundant second connection may be idle for only one such
interval.
"""

LINKS_MAX = 1024
"""Maximum number of links plus incoming handshakes in progress. Further connections are rejected."""

_REMEDY = "open or forward a UDP port at one site, and set `direct-address` there"
_LOG = get_logger("direct")


class LinkState(NamedTuple):
    """The state of the direct link to a peer.

    Attributes:
        is_open: whether a link exists.
        round_trip_ms: the round-trip time of the link's current path.
        last_error: why there is no link.
    """

    is_open: bool
    round_trip_ms: int | None = None
    last_error: str = ""


@dataclass(eq=False)
class _Link:
    """One established QUIC connection to a peer, with its usage state.

    Attributes:
        of: the peer and the connection.
        used_s: when a request last started or finished.
        in_flight: the number of requests in flight, in both directions.
        writer: the outgoing stream for one-way frames (`Links.tell`).
    """

    of: PeerConnection
    used_s: float
    in_flight: int = 0
    writer: FrameWriter | None = None


@dataclass(eq=False)
class _Attempt:
    """The state of the attempts to connect to a peer.

    Attributes:
        settled: set when a link is up or the attempt has failed.
        not_before_s: the earliest time for the next attempt.
        last_error: why the last attempt failed.
    """

    redial: Redial = field(default_factory=lambda: Redial(random.random))
    settled: asyncio.Event = field(default_factory=asyncio.Event)
    is_running: bool = False
    not_before_s: float = 0.0
    last_error: str = ""


class Links:
    """Manager of all direct links of one socket: dials peers, accepts connections, and sends and serves requests.

    Attributes:
        counts: counters of requests sent and answered, and of failures.
        told: callback for frames that peers send with `tell`; set it before `run`. An `RmbError` from it closes the
            link.
    """

    def __init__(
        self, socket: Socket, peers: Peers, tasks: asyncio.TaskGroup, *, keep: Sequence[int] = (), only: bool = False
    ) -> None:
        """Create the manager of direct QUIC links to peers. Call `run` to accept connections.

        Args:
            socket: the QUIC socket for dialling and listening.
            peers: the directory of peers' keys and addresses.
            tasks: the task group for background tasks.
            keep: peers to stay connected to even without outgoing requests, because they may send requests.
            only: true if there are no relays to fall back on, so every request waits for a link that is being opened.
        """
        self._socket = socket
        self._peers = peers
        self._keep = tuple(keep)
        self._only = only
        self._tasks = tasks
        self._clock = asyncio.get_running_loop().time
        self._greeter = Greeter(socket, peers)
        self._current: dict[int, _Link] = {}
        self._all: set[_Link] = set()
        self._attempts: dict[int, _Attempt] = {}
        self._greetings = 0
        self.told: Callable[[int, bytes], None] | None = None
        self._answering = RequestDispatcher()
        self.counts: Counter[str] = self._answering.counts

    def on_request(self, prefix: str, handler: Handler) -> None:
        """Register `handler` to answer the direct-link requests whose command starts with `prefix`.

        The longest matching prefix wins.
        """
        self._answering.on_request(prefix, handler)

    async def run(self) -> None:
        """Accept incoming connections and maintain the links, until cancelled."""
        self._tasks.create_task(self._maintain())
        async for incoming in self._socket.incoming():
            self._tasks.create_task(self._welcome(incoming))

    def is_open(self, peer: int) -> bool:
        """Return whether a direct link to the peer is open."""
        return peer in self._current

    def close(self, peer: int) -> None:
        """Close all links to a peer."""
        self._current.pop(peer, None)
        for link in self._all:
            if link.of.peer == peer:
                link.of.connection.close()

    def close_unless(self, is_valid: Callable[[int, bytes], bool]) -> None:
        """Close each direct link for which `is_valid(peer id, the peer's QUIC public key)` is false."""
        for link in self._all:
            if not is_valid(link.of.peer, link.of.connection.key):
                if self._current.get(link.of.peer) is link:
                    del self._current[link.of.peer]
                link.of.connection.close()

    def state(self, peer: int) -> LinkState:
        """Return the current state of the direct link to a peer."""
        link = self._current.get(peer)
        if link is not None:
            return LinkState(True, link.of.connection.round_trip_ms())
        attempt = self._attempts.get(peer)
        return LinkState(False, last_error="" if attempt is None else attempt.last_error)

    # --- outgoing requests --------------------------------------------------------------------------------------------

    async def ask(self, peer: int, command: str, payload: bytes = b"", timeout_s: float = 30) -> bytes:
        """Send a request to a peer and return the response payload. Open a direct link first if there is none.

        Raises:
            NoDirectLink: there is no link, or it broke; retry through relays.
            ErrorAnswer: the peer responded with an error.
            NoAnswer: the request timed out.
        """
        request = Question(command, payload).to_bytes()
        if len(request) > QUESTION_BYTES_MAX:
            raise NoDirectLink(f"a request of {len(request)} bytes is too large for a direct link")
        try:
            async with asyncio.timeout(timeout_s):
                reply = await self._ask(await self._link(peer), request)
        except TimeoutError:
            raise NoAnswerInTime(peer, timeout_s) from None
        self.counts["asked"] += 1
        if reply.code:
            raise ErrorAnswer(reply.code, reply.text)
        return reply.payload

    async def open(self, peer: int) -> None:
        """Open a direct link to the peer if there is none, and wait up to `LINK_TIMEOUT_S` for it.

        Raises:
            NoDirectLink: the link could not be opened in time.
        """
        await self._link(peer)

    async def tell(self, peer: int, frames: Sequence[bytes]) -> None:
        """Send one-way messages (`frames`) to a peer over an existing direct link.

        They get no response, and are much cheaper than requests. Unlike requests, they do not detect a dead link, and
        do not prevent an idle link from being closed. Calls for the same peer must not overlap.

        Raises:
            NoDirectLink: there is no link, or it broke.
        """
        link = self._current.get(peer)
        if link is None:
            raise NoDirectLink(f"no direct link to {peer_name(peer)}")
        if link.writer is None:
            link.writer = await link.of.connection.open_frames()
        await link.writer.write(frames)

    async def _ask(self, link: _Link, request: bytes) -> Reply:
        self._begin(link)
        try:
            return await link.of.connection.ask(request)
        finally:
            self._end(link)

    async def _link(self, peer: int) -> _Link:
        link = self._current.get(peer)
        if link is None:
            attempt = self.reach(peer)
            if attempt.last_error and not self._only:
                raise NoDirectLink(attempt.last_error)
            try:
                async with asyncio.timeout(LINK_TIMEOUT_S):
                    await attempt.settled.wait()
            except TimeoutError:
                attempt.last_error = f"a direct link to {peer_name(peer)} is still being opened"
                raise NoDirectLink(attempt.last_error) from None
            link = self._current.get(peer)
            if link is None:
                raise NoDirectLink(attempt.last_error or f"the direct link to {peer_name(peer)} was closed")
        return link

    # --- opening links ------------------------------------------------------------------------------------------------

    def reach(self, peer: int, address: Address | None = None) -> _Attempt:
        """Start connecting to a peer in the background, and return the state of the connection attempts.

        Nothing is started if a link exists, an attempt is running, or the backoff after a failure has not passed. The
        state's `settled` event is set when the attempt ends.
        """
        attempt = self._attempts.setdefault(peer, _Attempt())
        if not attempt.is_running and peer not in self._current and self._clock() >= attempt.not_before_s:
            attempt.is_running = True
            attempt.settled.clear()
            self._tasks.create_task(self._reach(peer, attempt, address))
        return attempt

    def retry_soon(self, peer: int) -> None:
        """Restart the backoff for a peer that has restarted: it may be reachable now."""
        if attempt := self._attempts.get(peer):
            attempt.redial = Redial(random.random)
            attempt.not_before_s = min(attempt.not_before_s, self._clock() + RETRY_S_FIRST)

    async def _reach(self, peer: int, attempt: _Attempt, address: Address | None) -> None:
        try:
            found = address or await self._peers.find(peer)
            if not attempt.redial.take_turn(self._socket.address(), found, self._clock()):
                raise NoDirectLink(_unreachable(peer))
            try:
                self._register(await self._greeter.dial(peer, found))
            except NoDirectLink as error:
                if address is not None:
                    raise NoDirectLink(f"{error}: {_REMEDY}") from None
                if not await self._peers.call_back(peer):
                    raise
                async with asyncio.timeout(DIAL_S):
                    await attempt.settled.wait()
        except (RmbError, TimeoutError) as error:
            attempt.last_error = str(error) or _unreachable(peer)
            attempt.not_before_s = self._clock() + attempt.redial.pause_s(self._socket.address())
            self.counts["not reached"] += 1
            event(_LOG, logging.DEBUG, "no direct link", peer=peer_name(peer), reason=attempt.last_error)
        finally:
            attempt.is_running = False
            attempt.settled.set()

    async def _welcome(self, incoming: Incoming) -> None:
        self._greetings += 1
        try:
            if self._greetings + len(self._all) > LINKS_MAX:
                await incoming.refuse()
            elif greeted := await self._greeter.welcome(incoming):
                self._register(greeted)
            else:
                self.counts["strangers refused"] += 1
        except (NoDirectLink, BadFrame) as error:
            event(_LOG, logging.DEBUG, "rejected an incoming connection", reason=str(error))
        finally:
            self._greetings -= 1

    def _register(self, greeted: PeerConnection) -> None:
        """Start serving requests on a new connection to a peer.

        The connection also carries our outgoing requests, unless an existing one is preferred. Two peers may dial each
        other simultaneously. Both then prefer the connection opened by the peer with the smaller public key.
        """
        peer = greeted.peer
        old = self._current.get(peer)
        if old is not None and old.of.instance != greeted.instance:
            old.of.connection.close("replaced by a connection from the restarted peer")
            old = None
        link = _Link(greeted, self._clock())
        prefers_outgoing = self._socket.key < greeted.connection.key
        if old is None or greeted.dialled == prefers_outgoing or old.of.dialled == greeted.dialled:
            self._current[peer] = link
        self._all.add(link)
        self._tasks.create_task(self._serve(link))
        if self.told is not None:
            self._tasks.create_task(self._read_frames(link, self.told))
        attempt = self._attempts.get(peer)
        if attempt is not None:
            attempt.redial = Redial(random.random)
            attempt.not_before_s = 0.0
            attempt.last_error = ""
            attempt.settled.set()
        event(_LOG, logging.INFO, "direct link", peer=peer_name(peer), dialled=greeted.dialled)

    # --- serving links ------------------------------------------------------------------------------------------------

    async def _serve(self, link: _Link) -> None:
        """Answer the peer's requests on a direct link until it closes.

        Requests are read one by one, so the functions that answer them start in the order of the requests.
        """
        answering: TaskSet[asyncio.Task[None]] = TaskSet()
        try:
            while True:
                stream = await link.of.connection.next_question()
                try:
                    request = await stream.read()
                except NoDirectLink:
                    continue  # the caller gave up
                answering.keep(self._tasks.create_task(self._answer(link, stream, request)))
        except NoDirectLink as error:
            event(_LOG, logging.INFO, "a direct link ended", peer=peer_name(link.of.peer), reason=str(error))
        finally:
            self._all.discard(link)
            if self._current.get(link.of.peer) is link:
                del self._current[link.of.peer]
                self._current.update((other.of.peer, other) for other in self._all if other.of.peer == link.of.peer)
            for task in answering:
                task.cancel()

    async def _read_frames(self, link: _Link, told: Callable[[int, bytes], None]) -> None:
        with suppress(RmbError):
            async for frame in link.of.connection.frames():
                told(link.of.peer, frame)
        link.of.connection.close()

    async def _answer(self, link: _Link, stream: Stream, request: bytes) -> None:
        self._begin(link)
        try:
            await self._answering.answer(link.of.peer, stream, request)
        finally:
            self._end(link)

    async def _maintain(self) -> None:
        """Periodically redial the peers that must stay connected, close idle links, and forget old dial failures."""
        while True:
            for peer in self._keep:
                self.reach(peer)
            await asyncio.sleep(LOOK_EVERY_S)
            now_s = self._clock()
            for link in self._all:
                is_current = self._current.get(link.of.peer) is link
                if not link.in_flight and now_s - link.used_s > (IDLE_S if is_current else LOOK_EVERY_S):
                    link.of.connection.close()
            old_s = now_s - IDLE_S
            for peer in [
                peer for peer, one in self._attempts.items() if not one.is_running and one.not_before_s < old_s
            ]:
                del self._attempts[peer]

    def _begin(self, link: _Link) -> None:
        link.in_flight += 1
        link.used_s = self._clock()

    def _end(self, link: _Link) -> None:
        link.in_flight -= 1
        link.used_s = self._clock()


def _unreachable(peer: int) -> str:
    return f"{peer_name(peer)} cannot be dialled, and did not connect back: {_REMEDY}"
