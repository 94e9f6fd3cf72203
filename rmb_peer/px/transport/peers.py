"""Connections to the other members. Each member dials every other one, so each pair has two bidirectional connections.

The member whose name sorts first dials the connection for consensus messages. The other connection carries catch-up
entries and snapshots, so that they delay no vote. If only one connection exists, it carries everything. So a member
that cannot be dialled can still participate.

A member that is far behind temporarily dials a spare TCP connection, because catch-up over QUIC costs the sender twice
the CPU time. If packet loss throttles QUIC on a long path, all messages move to a TCP connection that is marked as
preferred.
"""

import asyncio
import logging
import random
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial

from google.protobuf.message import DecodeError

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.compression import link_gains
from rmb_peer.protocol.pb import paxos_pb2 as pb
from rmb_peer.px.certs import NotProven
from rmb_peer.px.codec import Malformed, VotersOnly, decode_message, encode_message
from rmb_peer.px.core import events as ev
from rmb_peer.px.core.admission import NOT_A_VOTER
from rmb_peer.px.core.entries import name_of
from rmb_peer.px.core.messages import Chosen, Message, Submit, Want
from rmb_peer.px.core.removals import Removals
from rmb_peer.px.core.state import Snapshot
from rmb_peer.px.core.validation import is_name
from rmb_peer.px.settings import Peer, Settings
from rmb_peer.px.transport.bind_check import address_problem
from rmb_peer.px.transport.compressed import PLAIN_BYTES_MIN, compress_frame
from rmb_peer.px.transport.connection import CONSUMED_BYTES, MemberConnection
from rmb_peer.px.transport.handshake import Handshaker, Removed, frame
from rmb_peer.px.transport.legacy_nodes import Guests
from rmb_peer.px.transport.streams import UNPROVEN_MAX, Stream, a_task_each
from rmb_peer.px.transport.tcp import Carrier, make_carriers
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.address import address_text

CONNECT_S = 3.0
ATTEMPTS_BEFORE_TCP = 3
SPARE_AGAIN_S = 60.0
"""Seconds that a lagging member waits before it tries again to open an extra TCP connection, after a failure.

That connection is for fetching missed log entries.
"""

IN_FLIGHT_BYTES_MAX = 32 << 20
OLD_IN_FLIGHT_BYTES_MAX = 8 << 20
"""Maximum unacknowledged bytes of log entries and snapshots sent on one connection to a lagging member.

Further messages are dropped, and the Paxos logic retransmits them.
"""

LINES_MAX = 4
"""Maximum number of connections to one other member; beyond it, the oldest is closed.

Each of the two members may open a regular connection, and an extra connection for fetching missed log entries.
"""

SLOW_ROUND_TRIP_S = 0.01
"""Heartbeat round-trip time, in seconds, from which a link counts as slow. Distance or a full queue can cause that.

Messages are compressed only on slow links. Only slow links may switch from QUIC to TCP.
"""

REASON_CHARS_MAX = 300
REFUSAL_LOG_S = 1.0

_CONNECTION_ERRORS = (OSError, EOFError, DecodeError, Malformed, NotProven)
_log = get_logger("px")


class MemberLinks:
    """A px member's connections to all other members: it opens, accepts and authenticates them, and sends on them.

    Attributes:
        card: the identity that this member presents in the handshake.
        certificates: the last certificate that each peer presented, by name.
        rejected: the number of rejected messages, by the sender's name.
        trusts: returns whether a member may lead, and may supply committed entries and snapshots.
        round_trip_s: returns the measured round trip to a member.
    """

    def __init__(
        self,
        settings: Settings,
        card: pb.Card,
        *,
        tell: Callable[[ev.Event], None],
        join: Callable[[str], None],
        trusts: Callable[[str], bool],
        round_trip_s: Callable[[str], float],
        removals: Callable[[], Removals | None],
    ) -> None:
        """Load the TLS credentials for the connections to the other members; `run` opens the connections.

        `card` is the identity that this member presents in handshakes, and `tell` passes events to the Paxos logic. If
        this member has no cluster id yet, `join` is called with the id that a peer reports, and must store that id in
        `card`.
        """
        self.card = card
        self._settings = settings
        self._removals = removals
        self.hellos = Handshaker(settings, card, removals)
        self.certificates: dict[str, bytes] = {}
        self._peers = {peer.name: peer for peer in settings.peers}
        self.guests = Guests(settings.name, self._peers, lambda: settings.guests and bool(self.why_not()))
        self.rejected = Counter[str]()
        self.trusts = trusts
        self.round_trip_s = round_trip_s
        self._retry_s = max(settings.retry_s, 0.05)
        self._carriers = make_carriers(settings)
        self._tell = tell
        self._join = join
        self._connections: dict[str, list[MemberConnection]] = {}
        self._encoded: tuple[Message | None, bytes] = (None, b"")
        self._compressed = b""
        self._wanted: tuple[str, Message | None] = ("", None)
        self._unauthenticated = 0
        self._refusal = ""
        self._refusal_due_s = 0.0
        self.listening = asyncio.Event()
        self._peers_changed = asyncio.Event()
        self._back: dict[str, asyncio.Event] = {}
        self._spares: set[str] = set()
        self._begin_spare: Callable[[str, bool], None] = lambda name, preferred: None
        self._failures = Counter[str]()
        self._why_not: dict[str, str] = {}

    @property
    def removals(self) -> Removals | None:
        """The rules for removed members."""
        return self._removals()

    def send(self, member: str, message: Message) -> None:
        """Send a message to a member. Drop it if the member is not connected or has too much unacknowledged data."""
        if self.removals and not self.removals.may_send(member, message):
            return
        lines = self._connections.get(member)
        if not lines or (type(message) is Want and self._is_being_answered(member, message)):
            return
        old = type(message) in (Chosen, Snapshot)
        line, limit = (_for_old(lines), OLD_IN_FLIGHT_BYTES_MAX) if old else (lines[0], IN_FLIGHT_BYTES_MAX)
        if line.sent - line.consumed >= limit:
            return
        if message is not self._encoded[0]:  # the same message often goes to all members
            self._encoded = (message, frame(encode_message(message, self.card.cluster)))
            self._compressed = b""
        plain = self._encoded[1]
        if (
            len(plain) >= PLAIN_BYTES_MIN
            and line.compression
            and self._is_slow(member)
            and link_gains(line.bytes_per_s)
        ):
            self._compressed = self._compressed or compress_frame(plain)
            line.send(self._compressed, len(plain))
        else:
            line.send(plain)

    def _is_slow(self, member: str) -> bool:
        return self.round_trip_s(member) >= SLOW_ROUND_TRIP_S

    def _is_being_answered(self, member: str, want: Want) -> bool:
        """Return whether the request `want` for missed log entries is already being answered.

        That is so if it equals the previous request, and a response is still arriving. Otherwise `want` is remembered
        for the next comparison.
        """
        asked, last = self._wanted
        if want == last and (line := self.line_for_old(asked)) is not None and line.is_within_message():
            return True
        self._wanted = (member, want)
        return False

    def take_arrivals(self) -> set[str]:
        """Return the members from which bytes have arrived since the last call."""
        members = {line.card.member for line in self._all_connections() if line.has_arrivals}
        for line in self._all_connections():
            line.has_arrivals = False
        return members

    def leave_slow_quic(self) -> None:
        """Start switching slow links from QUIC to TCP where packet loss throttles QUIC.

        For each affected member, dial a TCP connection that will carry all messages.
        """
        for member, lines in self._connections.items():
            if self._is_slow(member) and lines[0].stream.is_throttled():
                self._begin_spare(name_of(member), True)

    def line_for_old(self, member: str) -> MemberConnection | None:
        """Return the connection for sending a member the log entries or snapshot that it lacks; `None` if not
        connected.
        """
        return _for_old(self._connections[member]) if member in self._connections else None

    def is_fetching(self, member: str) -> bool:
        """Return whether `member` is still busy downloading old log entries or a snapshot from this member.

        That is the case if more than twice `CONSUMED_BYTES` are unacknowledged on its catch-up connection.
        """
        line = self.line_for_old(member)
        return line is not None and line.sent - line.consumed > 2 * CONSUMED_BYTES

    def carriers(self) -> dict[str, str]:
        """Return the transport (`quic` or `tcp`) that carries consensus messages, for each connected member by name."""
        return {name_of(member): lines[0].stream.carrier for member, lines in self._connections.items()}

    def why_not(self) -> dict[str, str]:
        """Return, for each disconnected peer by name, the reason why it is not connected."""
        connected = self.carriers()
        return {name: self._why_not.get(name, "no answer yet") for name in self._members() if name not in connected}

    def _members(self) -> list[str]:
        return [name for name in self._peers if not self._rejects_as_of(name)]

    def _rejects_as_of(self, name: str) -> int:
        return self.removals.rejects_as_of(name) if self.removals else 0

    def apply_removals(self) -> None:
        """Close the connections to removed members, and dial the members whose removal has ended."""
        for line in self._all_connections():
            if self._rejects_as_of(name_of(line.card.member)):
                line.stream.close()
        self._peers_changed.set()

    def note_rejected(self, member: str, kind: str, reason: str) -> None:
        """Count a rejected protocol message from `member`, and log its type `kind` and the `reason`.

        Only the 1st, 2nd, 4th … rejection per member is logged, so that no member can flood the log.
        """
        name = name_of(member)
        self.rejected[name] += 1
        if (total := self.rejected[name]).bit_count() == 1:
            event(_log, logging.WARNING, "rejected a message", member=name, kind=kind, reason=reason, total=total)

    def tick(self) -> None:
        """Run the keepalive and timeout checks of all connections. Call this once per second."""
        for line in self._all_connections():
            line.tick()
        self.apply_removals()

    def _all_connections(self) -> list[MemberConnection]:
        return [line for lines in self._connections.values() for line in lines]

    def load(self, settings: Settings) -> None:
        """Reload the TLS certificates, trusted CA certificates and peer list from `settings`.

        Connections that a change affects are closed, so that those peers authenticate again.

        Raises:
            ValueError, OSError: a file is unreadable or invalid.
        """
        hellos = Handshaker(settings, self.card, self._removals)
        for carrier in self._carriers:
            carrier.load(settings)
        same = hellos.credentials.same_as(self.hellos.credentials)
        self.hellos = hellos
        for line in self._all_connections():
            if not same or self._peers.get(name_of(line.card.member)) not in settings.peers:
                line.stream.close()
        self._peers.clear()
        self._peers.update({peer.name: peer for peer in settings.peers})
        for waiting in (self._peers_changed, *self._back.values()):
            waiting.set()

    async def run(self) -> None:
        """Accept connections, and maintain an outgoing connection to every peer, until cancelled.

        Raises:
            OSError: this member cannot listen on its address.
        """
        with ExitStack() as stack:
            accept = stack.enter_context(a_task_each(self._accept))
            keep = stack.enter_context(a_task_each(self._maintain))
            self._begin_spare = stack.enter_context(a_task_each(self._maintain_spare))
            try:
                stack.callback(await self._carriers[0].listen(accept))
            except (OSError, UnicodeError) as error:
                address = address_text(self._settings.host, self._settings.port)
                raise OSError(address_problem(self._settings) or f"me.addr is {address}: {error}") from None
            for carrier in self._carriers[1:]:
                try:
                    stack.callback(await carrier.listen(accept))
                except OSError as error:
                    event(_log, logging.WARNING, "cannot listen on TCP", reason=str(error))
            self.listening.set()
            while True:
                for name in self._members() - self._back.keys():
                    self._back[name] = asyncio.Event()
                    keep(name)
                await self._peers_changed.wait()
                self._peers_changed.clear()

    # --- outgoing connections -----------------------------------------------------------------------------------------

    async def _maintain(self, name: str) -> None:
        backoff = Backoff(self._retry_s, 30.0, random.random)
        back = self._back[name]
        while name in self._members():
            back.clear()
            try:
                with closing(await self._connect(self._peers[name])) as stream:
                    self.certificates[name] = stream.certificate
                    if stream.guest:
                        self._why_not[name] = "it is an original px, which cannot take part"
                        self._tell(ev.LeftOut(name))
                        backoff.reset()
                        await self.guests.visit(name, stream)
                    else:
                        card = await self.hellos.introduce(name, stream)
                        backoff.reset()
                        back.clear()
                        self._why_not.pop(name, None)
                        await self._run_connection(self._connection(stream, card, first=self.card.member < card.member))
            except _CONNECTION_ERRORS as error:
                if isinstance(error, Removed) and self.removals:
                    self.removals.notices[name] = error.as_of
                self._record_failure(name, _reason(error) or "no answer")
            if await is_set_within(back, backoff.next_s()):
                backoff.reset()
        del self._back[name]

    async def _maintain_spare(self, name: str, preferred: bool) -> None:
        if name in self._spares or name not in self._peers:
            return
        self._spares.add(name)
        try:
            with closing(await _attempt(self._carriers[-1], self._peers[name])) as stream:
                card = await self.hellos.introduce(name, stream, preferred=preferred)
                with suppress(*_CONNECTION_ERRORS):
                    await self._run_connection(
                        self._connection(stream, card, first=False, spare=not preferred), preferred
                    )
        except _CONNECTION_ERRORS as error:
            doing = "staying on" if preferred else "catching up over"
            event(_log, logging.INFO, f"{doing} QUIC; TCP would be faster", member=name, reason=_reason(error))
            await asyncio.sleep(SPARE_AGAIN_S)
        finally:
            self._spares.discard(name)

    async def _connect(self, peer: Peer) -> Stream:
        first = self._carriers[0]
        last = self._carriers[-1]
        try:
            stream = await _attempt(first, peer)
        except TimeoutError:
            self._failures[peer.name] += 1
            if self._failures[peer.name] < ATTEMPTS_BEFORE_TCP or first is last:
                raise
            (await _attempt(last, peer)).close()
            try:
                stream = await _attempt(first, peer)  # the member is up, but may have only just started
            except TimeoutError:
                event(_log, logging.WARNING, "QUIC timed out; falling back to TCP", member=peer.name)
                return await _attempt(last, peer)
        del self._failures[peer.name]
        return stream

    def _record_failure(self, name: str, reason: str) -> None:
        if self._why_not.get(name) != reason and name in self.why_not():
            self._why_not[name] = reason
            event(_log, logging.WARNING, "no connection", member=name, reason=reason)

    # --- incoming connections -----------------------------------------------------------------------------------------

    async def _accept(self, stream: Stream) -> None:
        try:
            if stream.guest:
                await self.guests.serve(stream.reader)
            elif self._unauthenticated < UNPROVEN_MAX:
                await self._serve(stream)
        except NotProven as error:
            if self._refusal != _reason(error) and time.monotonic() >= self._refusal_due_s:
                self._refusal = _reason(error)
                self._refusal_due_s = time.monotonic() + REFUSAL_LOG_S
                event(_log, logging.WARNING, "rejected a connection", reason=self._refusal)
        except _CONNECTION_ERRORS as error:
            event(_log, logging.DEBUG, "a connection ended", reason=_reason(error))
        finally:
            stream.close()

    async def _serve(self, stream: Stream) -> None:
        self._unauthenticated += 1
        try:
            card = await self.hellos.welcome(stream)
        finally:
            self._unauthenticated -= 1
        name = name_of(card.member)
        if name in self._back:
            self._back[name].set()  # the member is up, so skip the backoff
        await self._run_connection(self._connection(stream, card, first=card.member < self.card.member), card.preferred)

    # --- both directions ----------------------------------------------------------------------------------------------

    def _connection(self, stream: Stream, card: pb.Card, *, first: bool, spare: bool = False) -> MemberConnection:
        return MemberConnection(stream, card, first=first, is_trusted=partial(self.trusts, card.member), spare=spare)

    async def _run_connection(self, line: MemberConnection, preferred: bool = False) -> None:
        """Register an authenticated connection to another member, and receive messages until the connection fails.

        Each message is passed to the Paxos logic. A `preferred` connection takes over from the others.
        """
        member = line.card.member
        name = name_of(line.card.member)
        line.compression = self.card.compression and line.card.compression
        line.preferred = preferred
        self._close_replaced(line)
        if self.removals:
            self.removals.notices.pop(name, None)
        if member not in self._connections:
            event(_log, logging.INFO, "connected", member=name)
        lines = self._connections.setdefault(member, [])
        if preferred and lines and not lines[0].preferred:
            event(_log, logging.INFO, "packet loss slows QUIC down; moving to TCP", member=name)
            if lines[0].stream.is_throttled():
                lines[0].stream.close()  # resending its backlog over TCP is faster than waiting for it
        lines.insert(0 if line.first and not preferred else len(lines), line)
        lines.sort(key=lambda one: (not one.preferred, one.stream.carrier == "tcp"))
        try:
            self._tell(ev.Linked(member, line.card.reader))
            await line.read(partial(self._on_message, line, member))
        except Malformed as error:
            self.note_rejected(member, "malformed", _reason(error))
            raise
        finally:
            lines.remove(line)
            if not lines:
                del self._connections[member]
                self._tell(ev.Unlinked(member))

    def _close_replaced(self, new: MemberConnection) -> None:
        """Close a member's outdated connections, now that the connection `new` to that member is open.

        Connections from before the member's last restart are closed. So are the oldest ones beyond `LINES_MAX`.
        """
        others = [line for line in self._all_connections() if name_of(line.card.member) == name_of(new.card.member)]
        for newer, other in enumerate(sorted(others, key=lambda line: -line.opened_s), 1):
            if newer >= LINES_MAX or (other.card.member, other.card.life) != (new.card.member, new.card.life):
                other.stream.close()

    def _on_message(self, line: MemberConnection, member: str, data: memoryview) -> None:
        trusted = self.trusts(member)
        try:
            cluster, message = decode_message(data, trusted=trusted)
        except VotersOnly as error:
            self.note_rejected(member, str(error), NOT_A_VOTER)
            return
        if isinstance(message, int):
            line.acknowledge(message)
            return
        if self.removals and not self.removals.may_receive(member, message):
            if type(message) is Submit:
                self.note_rejected(member, "Submit", "its origin was removed from the cluster")
            return
        if cluster and cluster != self.card.cluster:
            if self.card.cluster:
                raise NotProven(f"{name_of(member)} has joined another cluster")
            if not is_name(cluster):
                raise Malformed("the cluster id is too long or has control characters")
            if not trusted:
                return  # the id must come from a member that may also supply the log
            self._join(cluster)
        if (
            type(message) is Chosen
            and len(data) > CONSUMED_BYTES
            and _for_old(self._connections[member]).stream.carrier != "tcp"
        ):
            self._begin_spare(name_of(member), False)
        self._tell(ev.Received(member, message))


def _for_old(lines: list[MemberConnection]) -> MemberConnection:
    """Return the one of a member's connections that carries missed log entries and snapshots."""
    return lines[0] if lines[0].preferred else lines[-1]


def _reason(error: Exception) -> str:
    """Return an error's text as one short, printable line for the log, because the text may contain data from a remote
    peer.
    """
    return printable(str(error)[:REASON_CHARS_MAX])


async def _attempt(carrier: Carrier, peer: Peer) -> Stream:
    async with asyncio.timeout(CONNECT_S):
        return await carrier.connect(peer)
