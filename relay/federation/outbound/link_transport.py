"""The link transport: sends envelopes to another rmb-peer relay over one persistent, one-way rmb.2 WebSocket.

The connection is opened on demand and closed when idle. Flow control, acknowledgements and pings are the same as a
gateway's (`rmb_peer/transport/rmb2`).

After a lost connection, unacknowledged envelopes are resent, together with later ones for the same twin. Some may have
arrived already. rmb-peer gateways deduplicate them; other gateways get them twice, as after a post whose response was
lost (spec rmb 6.8).

When the remote relay defers an envelope, it also defers later ones for the same twin on that connection
(`link_policy`), to preserve order. The batches in flight end, and the next one uses a new connection.
"""

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeGuard

from websockets.exceptions import ConnectionClosed, InvalidStatus, NegotiationError, WebSocketException
from websockets.frames import CloseCode

from relay.directory.addresses import AddressForbidden
from relay.federation.outbound.certificate import certificate_failure
from relay.federation.outbound.post_responses import REJECTED, wait_s
from relay.federation.outbound.post_transport import twin_of
from relay.federation.outbound.transport import Accepted, PostResult, QueuedEnvelope, Rejected, RelayTransport, TryAgain
from relay.routing_rules import OFFLINE, UNKNOWN_TWIN
from rmb_peer.protocol.errors import MessageTooLarge
from rmb_peer.protocol.heartbeat import KeepaliveSettings
from rmb_peer.protocol.link.flows import flow_by_source
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL, Allowance, LinkBroken, LinkOutcome
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.http_response import one_line
from rmb_peer.transport.client_socket import read_response
from rmb_peer.transport.dialling import Connect, dial
from rmb_peer.transport.driver import DriverContext
from rmb_peer.transport.inbox import Inbox, ReceivedFrame
from rmb_peer.transport.outgoing_envelope import DeliveryState, OutgoingEnvelope
from rmb_peer.transport.rmb2 import Rmb2, frame_bytes_max
from rmb_peer.transport.tcp import limit_buffers

DIAL_S_MAX = 10.0
"""Timeout for opening a WebSocket to another relay, which may first have to fetch this relay's public key."""

IDLE_S = 300.0
"""Idle seconds after which the WebSocket to another relay is closed. Reconnecting costs a few round trips."""

ENDING_S_MAX = 60.0
"""Seconds to wait for a remote relay to acknowledge sent envelopes while it still responds to pings.

This is three times the time that a relay waits for one reply from Redis.
"""

RHYTHM = KeepaliveSettings(idle_s=20.0, dead_s=10.0)
"""Ping interval and timeout for links between relays; shorter than a gateway's 40 s (spec rmb 5.7)."""

_MESSAGE_BYTES_MAX = 0
"""Maximum size of an envelope received on a WebSocket that this relay opened to another relay.

It is zero, since only acknowledgements come back on such a connection.
"""

_BUSY = 503
_REFUSED_FOR_NOW = frozenset({408, 425, 429})
"""HTTP 4xx responses to a WebSocket upgrade that mean "retry later", not that the relay rejects links.

See RFC 9110, 15.5.9; RFC 8470, 5.2; RFC 6585, 4.
"""

_NO_UPGRADES = frozenset({400, 426})
"""HTTP statuses with which proxies report that they do not forward WebSockets."""

TOO_MANY = 429
"""The rejection code for an exceeded rate limit, the same as the HTTP status (RFC 6585, 4)."""

_LOG = get_logger("relay.federation")


class LinkRefused(Exception):
    """The remote relay rejected this relay's WebSocket connection; sending envelopes by HTTP POST may still work.

    Attributes:
        for_now: the rejection came from a proxy, so the relay may only be restarting.
    """

    def __init__(self, text: str, *, for_now: bool = False) -> None:
        super().__init__(text)
        self.for_now = for_now


@dataclass(frozen=True, slots=True)
class LinkTarget:
    """The URL and IP addresses at which to open a WebSocket to another relay.

    Attributes:
        url: the remote relay's `ws://…` or `wss://…` URL.
        addresses: the first that responds is used; the certificate must match the URL's host.
        connect: replaces `addresses` where a proxy applies.
    """

    url: str
    addresses: Sequence[str]
    connect: Connect | None = None


FindWay = Callable[[], Awaitable[LinkTarget]]
"""A function that looks up the WebSocket URL and IP addresses of another relay; it raises `AddressForbidden` or
`OSError`.
"""


class RelayLinkTransport(RelayTransport):
    """A transport that sends envelopes to one relay over a WebSocket link, connecting on demand."""

    def __init__(
        self,
        name: str,
        find_way: FindWay,
        make_headers: Callable[[], Mapping[str, str]],
        *,
        idle_s: float = IDLE_S,
        ending_s_max: float = ENDING_S_MAX,
        rhythm: KeepaliveSettings = RHYTHM,
    ) -> None:
        """Create the transport; it connects on the first delivery.

        Args:
            name: the remote relay's name.
            find_way: resolves the relay's address, for each connection.
            make_headers: returns fresh authentication headers, for each connection.
            idle_s: the idle time after which the link is closed.
            ending_s_max: the acknowledgement timeout.
            rhythm: the keepalive timing.
        """
        self._name = name
        self._resolve_target = find_way
        self._make_headers = make_headers
        self._idle_s = idle_s
        self._ack_timeout_s = ending_s_max
        self._rhythm = rhythm
        self._connection: _Connection | None = None
        self._idle: asyncio.TimerHandle | None = None

    @property
    def connected(self) -> bool:
        """Whether the WebSocket to the remote relay is open or being opened."""
        return self._connection is not None and self._connection.open

    @property
    def can_overlap(self) -> bool:
        return self._connection is not None and self._connection.can_overlap

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        """Send envelopes over the WebSocket to the remote relay; return for each whether it was accepted, rejected or
        must be retried.

        See `RelayTransport.deliver`.

        Raises:
            LinkRefused: the relay rejected the link, and has accepted no envelope of this batch.
        """
        self._stop_idling()
        connection = self._connection
        if connection is None or not connection.open:
            await self._drop()
            connection = self._connection = _Connection(
                self._name, self._resolve_target, self._make_headers, self._rhythm
            )
        run = _BatchState(batch, self._name)
        try:
            failure = await self._send_batch(run, connection)
        except AddressForbidden as error:
            return [Rejected("forbidden", REJECTED + str(error))] * len(batch)
        except BaseException:
            connection.end()  # the caller is gone: drop the batch in flight
            raise
        finally:
            connection.runs.remove(run)
        outcomes = run.outcomes(failure)
        if allowance := connection.allowance:
            outcomes = [one if isinstance(one, TryAgain) else replace(one, allowance=allowance) for one in outcomes]
        connection.has_gap |= any(isinstance(outcome, TryAgain) for outcome in outcomes)
        if connection.runs:
            return outcomes
        if connection.has_gap:
            await self._drop()
        else:
            self._idle = asyncio.get_running_loop().call_later(self._idle_s, connection.end)
        return outcomes

    async def close(self) -> None:
        self._stop_idling()
        await self._drop()

    async def _send_batch(self, run: "_BatchState", connection: "_Connection") -> TryAgain:
        """Send a batch and wait until it is acknowledged, times out or the connection closes.

        Returns:
            the result to report for each envelope that is still unacknowledged. It has no meaning if all were
            acknowledged.
        """
        connection.begin(run)
        while not run.ended and connection.open:
            run.changed.clear()
            try:
                async with asyncio.timeout(self._ack_timeout_s):
                    await run.changed.wait()
            except TimeoutError:
                if not connection.draining:
                    return TryAgain("timeout", f"no acknowledgement for {self._ack_timeout_s:g} s")
        if connection.refused is not None:
            raise connection.refused
        return connection.failure

    async def _drop(self) -> None:
        if self._connection is not None:
            connection, self._connection = self._connection, None
            await connection.close()

    def _stop_idling(self) -> None:
        if self._idle is not None:
            self._idle.cancel()
            self._idle = None


class _Connection:
    """One WebSocket connection over which envelopes are forwarded to another relay, run in its own task.

    Attributes:
        failure: why the connection ended.
        refused: set if the remote relay or the address policy rejected the connection.
        runs: the batches in flight, oldest first. All but the last are wholly on the link.
        has_gap: whether an envelope must be resent, so that no further batch may use this connection.
    """

    def __init__(
        self, name: str, find_way: FindWay, make_headers: Callable[[], Mapping[str, str]], rhythm: KeepaliveSettings
    ) -> None:
        self.failure = TryAgain("cut", f"the link to relay {name} was closed")
        self.refused: LinkRefused | AddressForbidden | None = None
        self._name = name
        self._resolve_target = find_way
        self._make_headers = make_headers
        self._rhythm = rhythm
        self._rmb2: Rmb2 | None = None
        self.runs: list[_BatchState] = []
        self.has_gap = False
        self._ending = False
        self._task = asyncio.create_task(self._hold())
        self._task.add_done_callback(lambda _: self._wake_runs())

    @property
    def open(self) -> bool:
        """Whether the connection is established or connecting."""
        return not self._ending and not self._task.done()

    @property
    def can_overlap(self) -> bool:
        """Whether the connection works, and its window has had room for all batches so far."""
        works = self.open and self._rmb2 is not None and self._rmb2.understood and not self.has_gap
        return works and all(run.is_on_link for run in self.runs)

    @property
    def draining(self) -> bool:
        """Whether envelopes wait for the socket or in it; the acknowledgement timeout is ignored meanwhile."""
        return self._rmb2 is not None and self._rmb2.is_sending

    @property
    def allowance(self) -> Allowance | None:
        """What the remote relay has last said about its rate limit."""
        return None if self._rmb2 is None else self._rmb2.allowance

    def begin(self, run: "_BatchState") -> None:
        """Start sending the batch of envelopes `run` to the remote relay."""
        self.runs.append(run)
        if self._rmb2 is not None:
            self._rmb2.wake()

    def end(self) -> None:
        """Start closing the connection. Idempotent, since a second cancellation would abort the closing handshake."""
        if not self._ending:
            self._ending = True
            self._task.cancel()

    async def close(self) -> None:
        """Close the connection and wait for its task to finish."""
        self.end()
        await asyncio.wait([self._task])
        if not self._task.cancelled():
            self._task.result()

    def _wake_runs(self) -> None:
        for run in self.runs:
            run.changed.set()

    def _next_parcel(self) -> OutgoingEnvelope | None:
        return self.runs[-1].next_parcel(self._rmb2.has_room) if self.runs and self._rmb2 is not None else None

    async def _hold(self) -> None:
        try:
            await self._connect_and_run()
        except (ConnectionClosed, OSError, WebSocketException, LinkBroken) as error:
            understood = self._rmb2 is not None and self._rmb2.understood
            if not understood and _is_refusal(error):
                self.refused = LinkRefused(_text(error), for_now=_is_for_now(error))
            self.failure = _failure(self._name, error)
            event(_LOG, logging.INFO, "link to another relay ended", relay=self._name, reason=self.failure.text)
        except AddressForbidden as error:
            self.refused = error

    async def _connect_and_run(self) -> None:
        way = await self._resolve_target()
        if not (way.addresses or way.connect):
            raise OSError("it has no address")
        socket = await dial(
            way.url,
            [SUBPROTOCOL],
            frame_bytes_max(_MESSAGE_BYTES_MAX),
            headers=self._make_headers(),
            dial_s_max=DIAL_S_MAX,
            addresses=way.addresses,
            connect=way.connect,
        )
        try:
            if socket.subprotocol is None:
                raise NegotiationError(f"no {SUBPROTOCOL} was selected")
            limit_buffers(socket.transport)
            clock = asyncio.get_running_loop().time
            around = DriverContext(
                way.url, self._next_parcel, _arrived, _refused, _OneWay(), clock, self._rhythm, _MESSAGE_BYTES_MAX
            )
            self._rmb2 = Rmb2(socket, around, flow_by_source)
            event(_LOG, logging.INFO, "link to another relay made", relay=self._name)
            await self._rmb2.run()
        except LinkBroken as error:
            await socket.close_broken(error)
            raise
        finally:
            await socket.close()


def _arrived(parcel: OutgoingEnvelope, reached: DeliveryState) -> None:
    parcel.arrived(reached)


def _refused(parcel: OutgoingEnvelope, why: LinkOutcome) -> None:
    parcel.refused(why)


class _OneWay(Inbox):
    """An inbox that raises a protocol error for every incoming envelope.

    It is used on a connection that this relay opened to another relay. Envelopes may only go out on such a connection.
    """

    def pass_on(self, frames: Sequence[ReceivedFrame]) -> bool:
        raise LinkBroken("an envelope on a link that only carries them the other way")


class _BatchState:
    """Tracks which envelopes of one batch were sent over the WebSocket to another relay, and the result of each.

    Attributes:
        changed: set when the batch is complete or the connection closes.
    """

    def __init__(self, batch: Sequence[QueuedEnvelope], name: str) -> None:
        self.changed = asyncio.Event()
        self._batch = batch
        self._twins = [twin_of(queued.data) for queued in batch]
        self._name = name
        self._outcomes: list[PostResult | None] = [None] * len(batch)
        self._next = 0
        self._on_link = 0
        self._deferred: set[int] = set()
        self._all_deferred = False

    @property
    def ended(self) -> bool:
        """Whether the batch is finished: every sent envelope has a result, and no more will be sent."""
        return self._on_link == 0 and (self._all_deferred or self._next == len(self._batch))

    @property
    def is_on_link(self) -> bool:
        """Whether the link has taken every envelope, and none was deferred."""
        return self._next == len(self._batch) and not self._deferred

    def next_parcel(self, has_room: Callable[[int], bool]) -> OutgoingEnvelope | None:
        """Return the batch's next envelope to send, or `None` if none is left or `has_room` rejects its size.

        Envelopes are skipped if an earlier one for the same twin must be retried.
        """
        while self._next < len(self._batch) and not self._all_deferred:
            queued = self._batch[self._next]
            if self._twins[self._next] in self._deferred:
                self._next += 1
                continue
            if not has_room(len(queued.data)):
                return None
            self._next += 1
            self._on_link += 1
            return self._parcel(self._next - 1, queued)
        return None

    def _parcel(self, index: int, queued: QueuedEnvelope) -> OutgoingEnvelope:
        return OutgoingEnvelope(
            queued.data,
            queued.expires_at_s,
            arrived=lambda reached: self._end(index, _ACCEPTED),
            refused=lambda outcome: self._end(index, _refusal(self._name, outcome)),
            expired=lambda tried: None,
            uid=queued.id,
            destination=self._name,
        )

    def outcomes(self, failure: TryAgain) -> list[PostResult]:
        """Return, for each envelope of the batch in order, whether it was accepted, rejected or must be retried.

        If an envelope must be retried, all later ones for the same twin must be retried too.

        Args:
            failure: the result for unacknowledged envelopes.
        """
        again: dict[int, TryAgain] = {}
        results: list[PostResult] = []
        whole = next((found for found in self._outcomes if _concerns_all(found)), failure)
        for twin, outcome in zip(self._twins, self._outcomes, strict=True):
            found = again.get(twin) or outcome or whole
            if isinstance(found, TryAgain):
                again.setdefault(twin, found)
            results.append(found)
        return results

    def _end(self, index: int, outcome: PostResult) -> None:
        self._outcomes[index] = outcome
        self._on_link -= 1
        if isinstance(outcome, TryAgain):
            self._deferred.add(self._twins[index])
            self._all_deferred = self._all_deferred or _concerns_all(outcome)
        if self.ended:
            self.changed.set()


_ACCEPTED = Accepted()


def _concerns_all(outcome: PostResult | None) -> TypeGuard[TryAgain]:
    return isinstance(outcome, TryAgain) and outcome.reason == "busy"


def _refusal(name: str, outcome: LinkOutcome) -> PostResult:
    text = one_line(outcome.reason.encode())
    if outcome.retry_after_ms:
        # A rate limit applies to the whole relay. Otherwise one mailbox is full, or one append failed.
        reason = "busy" if outcome.code == TOO_MANY else "failing"
        return TryAgain(reason, f"relay {name} deferred the message: {text}", outcome.retry_after_ms / 1000)
    reason = {OFFLINE.text: "offline", UNKNOWN_TWIN.text: "unknown"}.get(outcome.reason, "refused")
    return Rejected("too_large" if outcome.code == MessageTooLarge.code else reason, REJECTED + text)


def _is_refusal(error: Exception) -> bool:
    """Return whether a connect error means that the remote relay rejects WebSockets, rather than being unreachable."""
    if isinstance(error, InvalidStatus):
        status = error.response.status_code
        return 300 <= status < 500 and status not in _REFUSED_FOR_NOW
    return isinstance(error, NegotiationError | LinkBroken)


def _is_for_now(error: Exception) -> bool:
    if not isinstance(error, InvalidStatus):
        return False
    answer = read_response(error.response)
    return not answer.by_relay and answer.status not in _NO_UPGRADES


def _failure(name: str, error: Exception) -> TryAgain:
    match error:
        case InvalidStatus():
            answer = read_response(error.response)
            busy = answer.status == _BUSY or answer.status in _REFUSED_FOR_NOW
            after_s = wait_s(answer.headers.get("retry-after"), time.time())
            return TryAgain("busy" if busy else "failing", f"relay {name}: {_text(error)}", after_s)
        case ConnectionClosed():
            busy = error.rcvd is not None and error.rcvd.code == CloseCode.TRY_AGAIN_LATER
            return TryAgain("busy" if busy else "cut", f"relay {name} closed the link: {error}")
        case TimeoutError():
            return TryAgain("timeout", f"relay {name} did not answer in time")
        case LinkBroken() | WebSocketException():
            return TryAgain("garbage", f"relay {name} violated the link protocol: {_text(error)}")
        case _:
            unreachable = TryAgain("unreachable", f"relay {name} cannot be reached: {_text(error)}")
            return certificate_failure(name, error) or unreachable


def _text(error: Exception) -> str:
    if isinstance(error, InvalidStatus):
        answer = read_response(error.response)
        return f"it answered {answer.text if answer.by_relay else answer.status}"  # see `posting`
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)  # asyncio's message would reveal addresses
    return str(error) or type(error).__name__
