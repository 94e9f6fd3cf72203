"""State of an authenticated client: its session registration, mailbox feed, rate limits and log lines."""

import asyncio
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from relay.connections.ends import End
from relay.connections.interfaces import Peer
from relay.connections.session_log import SessionLog
from relay.delivery.feed import Feed
from relay.delivery.handover import Handover
from relay.delivery.sender_epochs import UNKNOWN
from relay.delivery.sessions import RelayFull, Session, Sessions
from relay.log_lines import printable
from relay.mailboxes.base import EntryId, Mailboxes, MailboxFailed, Page
from relay.monitoring.probe import PROBE_TWIN
from relay.routing.exchange import Exchange
from relay.routing_rules import Refusal
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.heartbeat import KeepaliveSettings
from rmb_peer.runtime.logs import event, get_logger

READ_RETRY_S_FIRST = 0.05
READ_RETRY_S_MAX = 2.0
"""Initial and maximum seconds between attempts to read the mailbox while Redis fails.

Both values were chosen by estimate.
"""

ENTER_S_MAX = 2.0
"""Seconds to wait for Redis to record which relay process a new session is connected to.

After that, the session is served anyway. The value was chosen by estimate.
"""

_LOG = get_logger("relay")


@dataclass(frozen=True, slots=True)
class ConnectionContext:
    """Dependencies and settings shared by all client connections of this relay process.

    Attributes:
        exchange: the components that routing uses, such as the twin lookup, forwarding to other relays and the metrics.
        sessions: the table of connected sessions.
        mailboxes: the mailbox store.
        rhythm: ping intervals and timeouts.
        message_bytes_max: the maximum envelope size.
        direct_s_max: how long an envelope may be held only in memory before it is stored.
        session_log: logs opened and closed sessions.
    """

    exchange: Exchange
    sessions: Sessions
    mailboxes: Mailboxes
    rhythm: KeepaliveSettings
    message_bytes_max: int
    direct_s_max: float
    session_log: SessionLog


class ClientSession(Peer):
    """The relay's state for one authenticated client connection. It implements the `Peer` interface.

    Attributes:
        owner: the client's twin and session id.
        name: the printable form of `owner`, for the log.
        feed: the mailbox entries to send to the client.
        handover: the send queue that delivers envelopes to the client from memory, bypassing its mailbox; `None` over
            rmb.1.
    """

    def __init__(self, owner: Address, common: ConnectionContext, *, knows_partners: bool = False) -> None:
        """Create the state of a client that has authenticated as `owner`. The caller must call `closed` later."""
        exchange = common.exchange
        self.owner = owner
        self.name = printable(owner)
        if exchange.border is None:
            self.feed = Feed(self._read_page, epochs=exchange.epochs)
        else:
            from relay.delivery.screened_feed import ScreenedFeed

            self.feed = ScreenedFeed(
                self._read_page,
                exchange.epochs,
                exchange.border,
                knows_partners=knows_partners,
                remove=partial(common.mailboxes.remove, owner),
                tell=exchange.tell,
            )
        self.handover: Handover | None = None
        self._common = common
        self._exchange = exchange
        self._session: Session | None = None
        self._entering: asyncio.Future[None]
        if exchange.limiter is not None:
            exchange.limiter.connect(owner.twin)
        if exchange.rates is not None:
            exchange.rates.connect(owner.twin)

    def since(self) -> int:
        """Return the number that this session got as a sender when it connected (see `SenderEpochs`).

        The result is `UNKNOWN` until a number is assigned. The session's envelopes may bypass a receiver's mailbox only
        if that mailbox was read to the end after the number was issued. Otherwise they could overtake older stored
        envelopes.
        """
        return UNKNOWN if self._session is None else self._session.since

    # --- `Peer` -------------------------------------------------------------------------------------------------------

    def enter(self, supersede: Callable[[], None]) -> Refusal | None:
        """Register the session, replacing an older session with the same address. Return a `Refusal` if a session limit
        is reached.

        `supersede` is called if a newer session later replaces this session.
        """
        try:
            session = self._common.sessions.register(self.owner, self.feed, supersede, self.handover)
        except RelayFull as full:
            return full.refusal
        self._session = session
        self._entering = self._exchange.presence.enter(session)
        return None

    def opened(self) -> None:
        """Increment the metric of client sign-ins, and log that this session has opened."""
        assert self._session is not None
        self._exchange.metrics.signins += 1
        self._common.session_log.opened(self._is_probe, session=self.name, generation=self._session.generation)

    async def ready(self, ended: "asyncio.Future[End]") -> None:
        """Wait for Redis to record that the session is connected to this relay process.

        Return without an error after at most `ENTER_S_MAX` seconds. Also return when `ended` completes, which means
        that the connection has ended.
        """
        if not self._entering.done():
            await asyncio.wait((self._entering, ended), timeout=ENTER_S_MAX, return_when=asyncio.FIRST_COMPLETED)

    def leave(self) -> None:
        """Deregister the session, unless a newer one has already replaced it."""
        if self._session is not None and self._common.sessions.unregister(self._session):
            self._exchange.presence.leave(self._session)
            self._exchange.delivery.on_absent(self.owner)
            if self._exchange.loads is not None:
                self._exchange.loads.left(self.owner)
            if self._exchange.delivery.draining:
                self._exchange.delivery.gone.add(self.owner)

    def closed(self, end: End, unconfirmed: int) -> None:
        """Record the end of the session in the metrics and the log, and tell the twin's rate limiters that it has gone.

        The limiters keep the twin's counters for a while, so that reconnecting does not reset them. `end` is the
        reason, and `unconfirmed` the number of envelopes that the client has not acknowledged.
        """
        exchange = self._exchange
        session = self._session
        if exchange.limiter is not None:
            exchange.limiter.disconnect(self.owner.twin)
        if exchange.rates is not None:
            exchange.rates.disconnect(self.owner.twin)
        if session is not None:
            exchange.metrics.evictions[end.eviction] += 1
            self._common.session_log.closed(
                self._is_probe,
                session=self.name,
                generation=session.generation,
                reason=end.reason,
                unconfirmed=unconfirmed,
            )

    @property
    def _is_probe(self) -> bool:
        return self.owner.twin == PROBE_TWIN

    async def _read_page(self, after: EntryId) -> Page:
        """Read the next batch of entries with ids above `after` from this session's mailbox.

        Retry with backoff until Redis responds.
        """
        if not self._entering.done():
            await asyncio.wait((self._entering,))
        if self.handover is not None:
            await self.handover.all_stored()
        backoff = Backoff(READ_RETRY_S_FIRST, READ_RETRY_S_MAX, random.random)
        level = logging.WARNING
        while True:
            try:
                return await self._common.mailboxes.read(self.owner, after)
            except MailboxFailed as error:
                event(_LOG, level, "mailbox cannot be read, trying again", session=self.name, reason=str(error))
                level = logging.DEBUG
            await asyncio.sleep(backoff.next_s())
