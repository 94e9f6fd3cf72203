"""The connection to one relay, with automatic reconnection (spec rmb 5.7).

`Rmb1` or `Rmb2` sends and receives the envelopes, depending on the protocol that the relay selects. When a connection
closes, its unacknowledged envelopes go back to the `RelayPool`, to be resent through any relay.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Protocol

from websockets.exceptions import ConnectionClosed, InvalidStatus, WebSocketException
from websockets.frames import CloseCode

from rmb_peer import __version__
from rmb_peer.protocol.errors import MessageTooLarge
from rmb_peer.protocol.heartbeat import IDLE_HEADER, KeepaliveSettings
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL, Block, LinkBroken, LinkOutcome, OutcomeCode
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.user_agent import user_agent
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.network.failures import unexpected, why_unreachable
from rmb_peer.runtime.network.http_response import TICKET_HEADER, HttpResponse
from rmb_peer.runtime.network.relay_trust import current_trust
from rmb_peer.transport.address_change import watch_address
from rmb_peer.transport.auth import SignIn
from rmb_peer.transport.client_socket import ClientSocket, read_response
from rmb_peer.transport.close_reasons import SUPERSEDED, ReconnectPolicy
from rmb_peer.transport.dialling import dial
from rmb_peer.transport.driver import DriverContext, ProtocolDriver, until_one_fails
from rmb_peer.transport.handshake_errors import understand
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.negotiation import SubprotocolNegotiator
from rmb_peer.transport.outgoing_envelope import DeliveryState, LinkStatus, OutgoingEnvelope
from rmb_peer.transport.retries import Retries
from rmb_peer.transport.rmb1 import Rmb1
from rmb_peer.transport.rmb2 import Rmb2, frame_bytes_max
from rmb_peer.transport.tcp import limit_buffers

RHYTHM = KeepaliveSettings(idle_s=23.0, gap_s=0.05)
"""Timing of the gateway's WebSocket pings to a relay: after 23 s of silence, and never less than 50 ms apart.

Each pong confirms all earlier envelopes. A ping per envelope would be wasteful, since a ping and its pong cost as much
as a message. The 50 ms gap does not limit throughput: about a thousand envelopes may be unconfirmed, more than a
gateway can sign in that time. Nor does the gap matter for detecting an unresponsive relay, which takes seconds.
"""

RELAY_IDLE_S = 25
"""Seconds of silence after which the relay should ping. The gateway requests this value in the handshake.

It is longer than the gateway's own ping interval, so normally only the gateway pings.
"""

HURRIED_S = 0.5
"""Seconds between `hurry` and the connection attempt, in which the relay learns of the same change."""

PROBE_S = 12
"""Seconds of silence before a TCP keepalive probe is sent to the relay.

The probe lets an idle gateway notice that its NAT has a new address.
"""

WARN_AGAIN_S = 600.0
"""Seconds before the same failure is a warning again, unless the relay was connected in between."""

_FAILURES_MAX = 16

METERED_IDLE_S = 55
METERED_RELAY_IDLE_S = 70
"""Keepalive intervals, in seconds of silence, for a metered link (one on which traffic should be minimal).

The gateway pings after the first interval. It is just below one minute, the idle timeout of many reverse proxies and
NATs. The second interval is for the relay's pings and the kernel's TCP keepalive probes.
"""

_LONG_BACKOFF_CODES = frozenset({CloseCode.TRY_AGAIN_LATER, CloseCode.POLICY_VIOLATION})
"""WebSocket close codes after which the gateway waits long before reconnecting to a relay.

They mean that the relay is full, the twin has too many sessions, or access was revoked.
"""

_LOG = get_logger("link")


def no_ticket(url: str) -> str | None:
    """Return `None`: the default ticket lookup, for relays that require no ticket."""
    return None


class LinkOwner(Protocol):
    """The interface through which a relay connection gets envelopes to send, and reports what became of each.

    `RelayPool` implements it.
    """

    def next_parcel(self, link: "RelayLink") -> OutgoingEnvelope | None:
        """Dequeue the next envelope to send over `link`.

        Return `None` if there is none, or if the link is at its limit of unacknowledged data.
        """
        ...

    def arrived(self, link: "RelayLink", parcel: OutgoingEnvelope, reached: DeliveryState) -> None:
        """Take note that the relay of `link` has acknowledged the envelope `parcel`, so it need not be resent.

        `reached` says how far it got: read by the relay, stored in a mailbox, or stored at the destination.
        """
        ...

    def refused(self, link: "RelayLink", parcel: OutgoingEnvelope, outcome: LinkOutcome) -> None:
        """Take note that the relay of `link` has rejected the envelope `parcel`; `outcome` gives the reason."""
        ...

    def give_back(self, link: "RelayLink", parcels: list[OutgoingEnvelope]) -> None:
        """Requeue `parcels`, the envelopes that the relay had not acknowledged when the connection of `link` closed."""
        ...

    def link_changed(self, link: "RelayLink") -> None:
        """Handle a connect or disconnect of `link`. The owner needs this to choose which relay to send through."""
        ...


class RelayLink:
    """A reconnecting link to one relay.

    Attributes:
        url: the relay's URL, without the token.
        connected: whether a WebSocket is open.
    """

    def __init__(
        self,
        url: str,
        pool: LinkOwner,
        inbox: Inbox,
        *,
        make_token: Callable[[], str] = str,
        clock: Callable[[], float],
        random: Callable[[], float],
        message_bytes_max: int,
        twin: int,
        offers: Sequence[str] = (SUBPROTOCOL,),
        ticket_of: Callable[[str], str | None] = no_ticket,
        wall_clock: Callable[[], float] = time.time,
        sign_in: SignIn | None = None,
        metered: bool = False,
        holds_lease: bool = False,
        knows_partners: bool = False,
    ) -> None:
        """Configure the link. `run` opens the connection.

        Args:
            url: `ws://…` or `wss://…`.
            pool: supplies the envelopes to send and receives their outcomes.
            inbox: the queue for received envelopes.
            make_token: returns a new token, valid at any relay, for each attempt; used only without `sign_in`.
            clock: returns monotonic seconds.
            random: returns numbers in [0, 1), for jitter.
            message_bytes_max: a larger envelope from the relay closes the connection.
            twin: the local twin id, for logging.
            offers: subprotocols to offer in addition to rmb.1.
            ticket_of: returns the ticket for a relay URL.
            wall_clock: returns Unix seconds.
            sign_in: authenticates the gateway to the relay.
            metered: ping rarely while idle, and ask the relay to do the same.
            holds_lease: reconnect soon after another connection with this identity has replaced this one.
            knows_partners: ask the relay for the envelopes of partners' sites too.
        """
        self._agent = user_agent(__version__, partners=knows_partners)
        self.url = url
        self._metered = metered
        self.connected = False
        self._pool = pool
        self._sign_in = sign_in or SignIn(url, lambda name: make_token(), takes_header=False)
        self._ticket_of = ticket_of
        self._random = random
        self._retry_after_s = 0.0
        self._retry_at_s = 0.0
        self._hurried = asyncio.Event()
        self._clock = clock
        self._wall_clock = wall_clock
        self._retries = Retries(clock, random)
        self._reconnect_policy = ReconnectPolicy(random, holds_lease)
        self._twin = twin
        self._frame_bytes_max = frame_bytes_max(message_bytes_max)
        self._context = DriverContext(
            url,
            partial(pool.next_parcel, self),
            partial(pool.arrived, self),
            partial(pool.refused, self),
            inbox,
            clock,
            replace(RHYTHM, idle_s=METERED_IDLE_S) if metered else RHYTHM,
            message_bytes_max,
        )
        self._offer = SubprotocolNegotiator(offers, clock)
        self._driver: ProtocolDriver | None = None
        self._understood = False
        self._held_s = 0.0
        """How long the last connection stayed open after its handshake."""
        self._round_trip_s: float | None = None
        self._superseded = False
        self._last_error: tuple[float, str] | None = None
        self._quiet_until_s: Lru[tuple[str, str], float] = Lru(_FAILURES_MAX)
        self._last_response: tuple[float, HttpResponse] | None = None
        """The monotonic time and content of the relay's last handshake response, used to detect clock skew."""

    @property
    def socket(self) -> ClientSocket | None:
        """The open connection, if there is one."""
        return self._driver.socket if self._driver else None

    @property
    def unconfirmed(self) -> int:
        """The number of envelopes sent on this connection that the relay has not yet acknowledged or rejected."""
        return self._driver.in_flight if self._driver else 0

    @property
    def has_room(self) -> bool:
        """Whether a small envelope can be sent now.

        The link must be connected and below its limit of unacknowledged data.
        """
        return self.fits(0)

    def fits(self, size_bytes: int) -> bool:
        """Return whether an envelope of this size can be sent now.

        The relay must be connected, and the envelope must fit within the limit on unacknowledged data.
        """
        return self._driver is not None and self._driver.has_room(size_bytes)

    @property
    def unanswered_s(self) -> float:
        """Seconds for which a ping to the relay has been unanswered, with no other traffic in either direction."""
        return self._driver.pulse.unanswered_s() if self._driver else 0.0

    @property
    def round_trip_s(self) -> float | None:
        """The latest round-trip time, possibly of an earlier connection; `None` before the first pong."""
        latest_s = self._driver.pulse.round_trip_s if self._driver else None
        return self._round_trip_s if latest_s is None else latest_s

    def status(self) -> LinkStatus:
        """Return a snapshot of this relay connection, such as its protocol, round-trip time and last error."""
        driver = self._driver
        return LinkStatus(
            url=self.url,
            connected=self.connected,
            protocol=driver.name if driver else None,
            round_trip_s=self.round_trip_s,
            in_flight=self.unconfirmed,
            last_error=self._last_error,
            superseded=self._superseded,
            let_in=self.connected and driver is not None and driver.understood,
            sent_away_s=max(0.0, self._retry_at_s - self._clock()),
            wrong_clock=self._wrong_clock(),
            received=driver.received if driver else 0,
            is_receiving=driver is not None and driver.is_receiving,
        )

    def confirms_clock(self) -> bool:
        """Return whether the relay has responded to a handshake, with a time that agrees with this machine's."""
        return self._last_response is not None and self._wrong_clock() is None

    def _wrong_clock(self) -> str | None:
        if self._last_response is None:
            return None
        at_s, answer = self._last_response
        return answer.wrong_clock(self._wall_clock() - (self._clock() - at_s))

    def wake(self) -> None:
        """Wake the task that writes to the relay's connection, so that it sends any newly queued envelopes."""
        if self._driver is not None:
            self._driver.wake()

    def block(self, block: Block) -> None:
        """Ask the relay to block a sender, if it is connected and supports that."""
        if self._driver is not None:
            self._driver.block(block)

    def resume(self, destination: str) -> None:
        """Tell the relay that the deferred envelopes for `destination` are sent again."""
        if self._driver is not None:
            self._driver.resume(destination)

    def take_expired(self, unix_s: float) -> list[OutgoingEnvelope]:
        """Remove and return the envelopes that have expired while they waited for their turn on the connection."""
        return [] if self._driver is None else self._driver.take_expired(unix_s)

    def look(self) -> None:
        """Wake the keepalive task, so that it updates how long a ping has been unanswered (`unanswered_s`)."""
        if self._driver is not None:
            self._driver.pulse.soon()

    def probe(self) -> None:
        """Schedule a ping to check that the relay is alive."""
        if self._driver is not None:
            self._driver.probe()

    async def run(self) -> None:
        """Connect, and reconnect with backoff after each failure, until cancelled."""
        while True:
            self._understood = False
            self._held_s = 0.0
            self._retry_after_s = 0.0
            try:
                if (ending := await self._attempt()) is None:
                    continue
            except Exception as error:  # noqa: BLE001  # the links to the other relays must go on
                self._report("no connection to the relay", unexpected(error))
                ending = False, False
            not_now, away = ending
            # Add jitter in case the relay gave many gateways the same retry delay.
            retry_after_s = self._retry_after_s * (1.0 + self._random() / 4)
            pause_s = max(self._retries.pause_s(away=away), retry_after_s)
            self._retry_at_s = self._clock() + pause_s if not_now or retry_after_s else 0.0
            self._hurried.clear()
            if await is_set_within(self._hurried, pause_s):
                await asyncio.sleep(HURRIED_S)

    async def _attempt(self) -> tuple[bool, bool] | None:
        """Connect, and run the connection until it ends.

        Return whether the relay asked for a long pause, and whether it is down; `None` to try again at once.
        """
        try:
            await self._one_connection()
        except InvalidStatus as error:
            answer = read_response(error.response)
            return None if self._sign_in.other_way(answer) else (False, not self._refused(error, answer))
        except ConnectionClosed as error:
            self._failed(error, "relay closed the connection", str(error))
            self._retry_after_s = self._after_close(error)
            not_now = error.rcvd is not None and error.rcvd.code in _LONG_BACKOFF_CODES
            if not_now:
                self._retries.refused()
            return not_now, error.rcvd is None or error.rcvd.code == CloseCode.GOING_AWAY
        except LinkBroken as error:
            self._failed(error, "relay violated the link protocol", str(error))
            return False, False
        except (OSError, TimeoutError, WebSocketException) as error:
            self._failed(error, "no connection to the relay", why_unreachable(error))
        return False, True

    def hurry(self) -> None:
        """End the wait before the next connection attempt, because the reason for a rejection is gone."""
        self._hurried.set()

    def _after_close(self, error: ConnectionClosed) -> float:
        """Return the seconds to wait before reconnecting, based on the relay's WebSocket Close frame.

        Log a warning if the relay closed the connection because another gateway connected with the same identity.
        """
        if error.rcvd is None:
            return 0.0
        pause_s = self._reconnect_policy.closed(error.rcvd.code, error.rcvd.reason, self._held_s)
        if error.rcvd.code == SUPERSEDED:
            text = "another gateway with this identity took over"
            self._report(text, f"stop one of the two; this one tries again in {pause_s:.0f} s")
            self._superseded = True
        return pause_s

    def _refused(self, error: InvalidStatus, answer: HttpResponse) -> bool:
        """Log a rejected handshake and set the retry delay. Return whether the relay, not a proxy, rejected it."""
        refused = understand(answer)
        self._retry_after_s = refused.wait_s
        self._failed(error, refused.event, refused.reason)
        if answer.by_relay:
            self._compare_clocks(answer)
        return answer.by_relay

    def _compare_clocks(self, answer: HttpResponse) -> None:
        self._last_response = self._clock(), answer
        if (advice := self._wrong_clock()) is not None:
            self._report("wrong clock", advice)

    async def _one_connection(self) -> None:
        offered = self._offer.make()
        url, headers = self._sign_in.request(offered)
        ticket = self._ticket_of(self.url)
        if ticket:
            headers = {**headers, TICKET_HEADER: ticket}
        headers = {**headers, IDLE_HEADER: str(METERED_RELAY_IDLE_S if self._metered else RELAY_IDLE_S)}
        headers["User-Agent"] = self._agent
        connect = partial(dial, url, offered, self._frame_bytes_max, headers=headers)
        async with await current_trust().following(relay_of_url(self.url), connect) as socket:
            limit_buffers(socket.transport)
            self._sign_in.accepted(socket.answer)
            self._compare_clocks(socket.answer)
            driver = Rmb2(socket, self._context) if socket.subprotocol else Rmb1(socket, self._context)
            self._offer.accepted(socket.answer.by_our_relay)
            offer_again_s = self._offer.again_s() if socket.answer.by_our_relay else None
            try:
                if offer_again_s is None:
                    await self._run_driver(driver, socket.transport)
                else:
                    await until_one_fails(self._run_driver(driver, socket.transport), asyncio.sleep(offer_again_s))
                    self._offer.due()
            except LinkBroken as error:
                await socket.close_broken(error)
                raise

    async def _run_driver(self, driver: ProtocolDriver, transport: asyncio.Transport) -> None:
        self._driver = driver
        began_s = self._clock()
        self._set_connected(True)
        too_large: str | None = None
        try:
            probe_s = METERED_RELAY_IDLE_S if self._metered else PROBE_S
            await until_one_fails(driver.run(), watch_address(transport, probe_s, self._clock))
        except ConnectionClosed as error:
            if error.rcvd is not None and error.rcvd.code == CloseCode.MESSAGE_TOO_BIG:
                too_large = error.rcvd.reason or "message is too large"
            raise
        finally:
            self._driver = None
            self._held_s = self._clock() - began_s
            self._retries.lost(self._held_s)
            self._understood = driver.understood
            self._round_trip_s = driver.pulse.round_trip_s or self._round_trip_s
            parcels = driver.take_unended()
            if too_large is not None:
                self._reject_largest(parcels, too_large)
            self._pool.give_back(self, parcels)
            self._set_connected(False)

    def _reject_largest(self, parcels: list[OutgoingEnvelope], reason: str) -> None:
        """Remove the largest envelope from `parcels`, and report it as too large for the relay.

        Called when the relay closes with "message too big". Resending that envelope would close the next connection.
        """
        if not parcels:
            return
        largest = max(parcels, key=lambda parcel: len(parcel.data))
        parcels.remove(largest)
        event(_LOG, logging.WARNING, "message too large for the relay", relay=self.url, uid=largest.uid, reason=reason)
        self._pool.refused(self, largest, LinkOutcome(OutcomeCode.REFUSED, MessageTooLarge.code, reason))

    def _set_connected(self, connected: bool) -> None:
        self.connected = connected
        if self._driver is not None:
            self._quiet_until_s.clear()
            event(_LOG, logging.INFO, "now connected", relay=self.url, twin=self._twin, protocol=self._driver.name)
        self._pool.link_changed(self)

    def _failed(self, error: Exception, text: str, reason: str) -> None:
        self._report(text, reason)
        if self._offer.failed(error, self._understood):
            self._report("rmb.2 negotiation failed", "the next attempt uses rmb.1")

    def _report(self, text: str, reason: str) -> None:
        now_s = self._clock()
        self._superseded = False
        self._last_error = now_s, f"{text}: {reason}"
        is_due = now_s >= (self._quiet_until_s.get((text, reason)) or now_s)
        if is_due:
            self._quiet_until_s.put((text, reason), now_s + WARN_AGAIN_S)
        event(_LOG, logging.WARNING if is_due else logging.DEBUG, text, relay=self.url, reason=reason)
