"""Keeps one relay connected: one WebSocket after another (spec rmb 5.7).

On each connection `Rmb1` or `Rmb2` carries the envelopes, as the relay selects. What a connection has not finished goes
back to the pool.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from websockets.exceptions import ConnectionClosed, InvalidStatus, WebSocketException
from websockets.frames import CloseCode

from rmb_peer.protocol.errors import MessageTooLarge
from rmb_peer.protocol.heartbeat import Rhythm
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL, LinkBroken, LinkOutcome, OutcomeCode
from rmb_peer.runtime.failures import why_unreachable
from rmb_peer.runtime.http_response import Answer
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.client_socket import read_response
from rmb_peer.transport.close_reasons import SUPERSEDED, ReconnectPolicy
from rmb_peer.transport.dialling import dial
from rmb_peer.transport.driver import DriverContext, Speaker, until_one_fails
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.negotiation import Offer
from rmb_peer.transport.outgoing_envelope import LinkStatus, OutgoingEnvelope
from rmb_peer.transport.refused import TICKET_HEADER, understand
from rmb_peer.transport.retries import Retries
from rmb_peer.transport.rmb1 import Rmb1
from rmb_peer.transport.rmb2 import Rmb2, frame_bytes_max
from rmb_peer.transport.sign_in import SignIn
from rmb_peer.transport.tcp import limit_unsent

if TYPE_CHECKING:
    from rmb_peer.transport.relay_pool import RelayPool

RHYTHM = Rhythm(gap_s=0.05)
"""What a gateway sends within 50 ms is proven together: a ping and its pong wake both programs once each, which costs a
lone message as much as the message itself. A thousand parcels of a window in that time are more than a gateway
signs, and a silent relay is given up after seconds."""

_NOT_NOW = frozenset({CloseCode.TRY_AGAIN_LATER, CloseCode.POLICY_VIOLATION})
"""The relay is full, or we have too many sessions there, or are not admitted any more."""

_LOG = get_logger("link")


def no_ticket(url: str) -> str | None:
    """For gateways whose relays ask for none."""
    return None


class RelayLink:
    """The connection to one relay.

    Attributes:
        url: of the relay, without the token.
        connected: whether a WebSocket is open.
        version: of the link protocol that is spoken.
    """

    def __init__(
        self,
        url: str,
        pool: "RelayPool",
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
    ) -> None:
        """Describe the link; `run` makes it.

        Args:
            url: `ws://…` or `wss://…`.
            pool: where messages come from, and what hears how they end.
            inbox: where envelopes go.
            make_token: a fresh token for each attempt, which any relay accepts; only without `sign_in`.
            clock: monotonic seconds.
            random: numbers in [0, 1), for jitter.
            message_bytes_max: larger envelopes from the relay end the connection.
            twin: whose link it is, for log lines.
            offers: what is offered to the relay besides rmb.1.
            ticket_of: the ticket for a relay, by its URL.
            wall_clock: Unix seconds.
            sign_in: shows the relay who we are.
        """
        self.url = url
        self.connected = False
        self._pool = pool
        self._sign_in = sign_in or SignIn(url, lambda name: make_token(), takes_header=False)
        self._ticket_of = ticket_of
        self._random = random
        self._stay_away_s = 0.0
        self._sent_away_until_s = 0.0
        self._clock = clock
        self._wall_clock = wall_clock
        self._retries = Retries(clock, random)
        self._manners = ReconnectPolicy(random)
        self._twin = twin
        self._frame_bytes_max = frame_bytes_max(message_bytes_max)
        self._around = DriverContext(
            url,
            partial(pool.next_parcel, self),
            partial(pool.arrived, self),
            partial(pool.refused, self),
            inbox,
            clock,
            RHYTHM,
            message_bytes_max,
        )
        self._offer = Offer(offers, clock)
        self._speaker: Speaker | None = None
        self._understood = False
        self._held_s = 0.0
        """How long the last connection stood, after its handshake."""
        self._round_trip_s: float | None = None
        self._last_error: tuple[float, str] | None = None
        self._dated: tuple[float, Answer] | None = None
        """The relay's last response, and when it came on the monotonic clock."""

    @property
    def unconfirmed(self) -> int:
        """Parcels that went out on the connection and have not ended."""
        return self._speaker.in_flight if self._speaker else 0

    @property
    def has_room(self) -> bool:
        """Whether the window lets a parcel out, a small one at least."""
        return self.fits(0)

    def fits(self, size_bytes: int) -> bool:
        """Whether the window lets a parcel of this size out now."""
        return self._speaker is not None and self._speaker.has_room(size_bytes)

    @property
    def unanswered_s(self) -> float:
        """How long the relay has not answered a ping while nothing moved in either direction."""
        return self._speaker.pulse.unanswered_s() if self._speaker else 0.0

    @property
    def round_trip_s(self) -> float | None:
        """Of the last ping that was answered, also of an earlier connection; `None` before the first."""
        latest_s = self._speaker.pulse.round_trip_s if self._speaker else None
        return self._round_trip_s if latest_s is None else latest_s

    def status(self) -> LinkStatus:
        """How the link is doing."""
        speaker = self._speaker
        return LinkStatus(
            url=self.url,
            connected=self.connected,
            protocol=speaker.name if speaker else None,
            round_trip_s=self.round_trip_s,
            in_flight=self.unconfirmed,
            last_error=self._last_error,
            let_in=self.connected and speaker is not None and speaker.understood,
            sent_away_s=max(0.0, self._sent_away_until_s - self._clock()),
            wrong_clock=self._wrong_clock(),
        )

    def _wrong_clock(self) -> str | None:
        if self._dated is None:
            return None
        at_s, answer = self._dated
        return answer.wrong_clock(self._wall_clock() - (self._clock() - at_s))

    def wake(self) -> None:
        """There may be something to send."""
        if self._speaker is not None:
            self._speaker.wake()

    def look(self) -> None:
        """Look at the connection now: `unanswered_s` is as old as the last look."""
        if self._speaker is not None:
            self._speaker.pulse.soon()

    def probe(self) -> None:
        """Ask the relay for a sign of life."""
        if self._speaker is not None:
            self._speaker.probe()

    async def run(self) -> None:
        """Keep the link up until cancelled."""
        while True:
            self._understood = False
            self._held_s = 0.0
            self._stay_away_s = 0.0
            not_now, away = False, True
            try:
                await self._one_connection()
            except InvalidStatus as error:
                answer = read_response(error.response)
                if self._sign_in.other_way(answer):
                    continue
                away = not self._refused(error, answer)
            except ConnectionClosed as error:
                self._failed(error, "relay closed the connection", str(error))
                self._stay_away_s = self._after_close(error)
                not_now = error.rcvd is not None and error.rcvd.code in _NOT_NOW
                if not_now:
                    self._retries.refused()
                away = error.rcvd is None or error.rcvd.code == CloseCode.GOING_AWAY
            except LinkBroken as error:
                self._failed(error, "relay does not keep to the rules of the link", str(error))
                away = False
            except (OSError, TimeoutError, WebSocketException) as error:
                self._failed(error, "no connection to the relay", why_unreachable(error))
            # Not all at once when the relay told many to come back at the same time.
            stay_away_s = self._stay_away_s * (1.0 + self._random() / 4)
            pause_s = max(self._retries.pause_s(away=away), stay_away_s)
            self._sent_away_until_s = self._clock() + pause_s if not_now or stay_away_s else 0.0
            await asyncio.sleep(pause_s)

    def _after_close(self, error: ConnectionClosed) -> float:
        """How long the relay's Close keeps us away."""
        if error.rcvd is None:
            return 0.0
        pause_s = self._manners.closed(error.rcvd.code, error.rcvd.reason, self._held_s)
        if error.rcvd.code == SUPERSEDED:
            text = "another gateway with this identity took over"
            self._report(text, f"stop one of the two; this one tries again in {pause_s:.0f} s")
        return pause_s

    def _refused(self, error: InvalidStatus, answer: Answer) -> bool:
        """Whether it was the relay itself that refused."""
        refused = understand(answer)
        self._stay_away_s = refused.wait_s
        self._failed(error, refused.event, refused.reason)
        if answer.by_relay:
            self._compare_clocks(answer)
        return answer.by_relay

    def _compare_clocks(self, answer: Answer) -> None:
        self._dated = self._clock(), answer
        if (advice := self._wrong_clock()) is not None:
            self._report("wrong clock", advice)

    async def _one_connection(self) -> None:
        offered = self._offer.make()
        url, headers = self._sign_in.request(offered)
        ticket = self._ticket_of(self.url)
        if ticket:
            headers = {**headers, TICKET_HEADER: ticket}
        async with await dial(url, offered, self._frame_bytes_max, headers=headers) as socket:
            limit_unsent(socket.transport)
            self._sign_in.accepted(socket.answer)
            self._compare_clocks(socket.answer)
            speaker = Rmb2(socket, self._around) if socket.subprotocol else Rmb1(socket, self._around)
            self._offer.accepted(socket.answer.by_our_relay)
            offer_again_s = self._offer.again_s() if socket.answer.by_our_relay else None
            try:
                if offer_again_s is None:
                    await self._speak(speaker)
                else:
                    await until_one_fails(self._speak(speaker), asyncio.sleep(offer_again_s))
                    self._offer.due()
            except LinkBroken as error:
                await socket.close_broken(error)
                raise

    async def _speak(self, speaker: Speaker) -> None:
        self._speaker = speaker
        began_s = self._clock()
        self._set_connected(True)
        too_large: str | None = None
        try:
            await speaker.run()
        except ConnectionClosed as error:
            if error.rcvd is not None and error.rcvd.code == CloseCode.MESSAGE_TOO_BIG:
                too_large = error.rcvd.reason or "message is too large"
            raise
        finally:
            self._speaker = None
            self._held_s = self._clock() - began_s
            self._retries.lost(self._held_s)
            self._understood = speaker.understood
            self._round_trip_s = speaker.pulse.round_trip_s or self._round_trip_s
            parcels = speaker.take_unended()
            if too_large is not None:
                self._refuse_largest(parcels, too_large)
            self._pool.give_back(self, parcels)
            self._set_connected(False)

    def _refuse_largest(self, parcels: list[OutgoingEnvelope], reason: str) -> None:
        """The relay ended the connection because of a message's size; sending it again would end the next one, too."""
        if not parcels:
            return
        largest = max(parcels, key=lambda parcel: len(parcel.data))
        parcels.remove(largest)
        event(_LOG, logging.WARNING, "message too large for the relay", relay=self.url, uid=largest.uid, reason=reason)
        self._pool.refused(self, largest, LinkOutcome(OutcomeCode.REFUSED, MessageTooLarge.code, reason))

    def _set_connected(self, connected: bool) -> None:
        self.connected = connected
        if self._speaker is not None:
            event(_LOG, logging.INFO, "now connected", relay=self.url, twin=self._twin, protocol=self._speaker.name)
        self._pool.link_changed(self)

    def _failed(self, error: Exception, text: str, reason: str) -> None:
        self._report(text, reason)
        if self._offer.failed(error, self._understood):
            self._report("relay does not take the offer of rmb.2", "the next attempt goes without it")

    def _report(self, text: str, reason: str) -> None:
        self._last_error = self._clock(), f"{text}: {reason}"
        event(_LOG, logging.WARNING, text, relay=self.url, reason=reason)
