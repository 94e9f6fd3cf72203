"""A client that signed in: its place among the sessions, its mailbox, its limits, its lines in the log."""

import asyncio
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass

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
from rmb_peer.protocol.heartbeat import Rhythm
from rmb_peer.runtime.logs import event, get_logger

READ_RETRY_S_FIRST, READ_RETRY_S_MAX = 0.05, 2.0
"""Pauses between attempts to read the mailbox while the store fails. Estimates."""

ENTER_S_MAX = 2.0
"""A new session waits this long until the store knows of it; then it is served, as far as that goes. Estimate."""

_LOG = get_logger("relay")


@dataclass(frozen=True, slots=True)
class Common:
    """What every connection of this process gets.

    Attributes:
        exchange: what all connections share.
        sessions: who is connected.
        mailboxes: the store.
        rhythm: pings.
        message_bytes_max: largest envelope.
        direct_s_max: see `RelayConfig`.
        session_log: says who comes and goes.
    """

    exchange: Exchange
    sessions: Sessions
    mailboxes: Mailboxes
    rhythm: Rhythm
    message_bytes_max: int
    direct_s_max: float
    session_log: SessionLog


class ClientSession(Peer):
    """One signed-in client; see `Peer`.

    Attributes:
        owner: who signed in.
        name: the same, for the log.
        feed: what it is to be sent from its mailbox.
        handover: what it is sent from memory; `None` over rmb.1.
    """

    def __init__(self, owner: Address, common: Common) -> None:
        """Prepare for a client whose token was in order; `closed` has to follow."""
        exchange = common.exchange
        self.owner = owner
        self.name = printable(owner)
        self.feed = Feed(self._read_page, epochs=exchange.epochs)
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
        """When it came, as `SenderEpochs` counts."""
        return UNKNOWN if self._session is None else self._session.since

    # --- `Peer` -------------------------------------------------------------------------------------------------------

    def enter(self, supersede: Callable[[], None]) -> Refusal | None:
        """The newest connection of an identity takes the place of an older one."""
        try:
            session = self._common.sessions.register(self.owner, self.feed, supersede, self.handover)
        except RelayFull as full:
            return full.refusal
        self._session = session
        self._entering = self._exchange.presence.enter(session)
        return None

    def opened(self) -> None:
        """Count it, and say so."""
        assert self._session is not None
        self._exchange.metrics.signins += 1
        self._common.session_log.opened(self._is_probe, session=self.name, generation=self._session.generation)

    async def ready(self, ended: "asyncio.Future[End]") -> None:
        """The store should know where the session is before its mailbox is read."""
        if not self._entering.done():
            await asyncio.wait((self._entering, ended), timeout=ENTER_S_MAX, return_when=asyncio.FIRST_COMPLETED)

    def leave(self) -> None:
        """A newer session that has taken the place keeps it."""
        if self._session is not None and self._common.sessions.unregister(self._session):
            self._exchange.presence.leave(self._session)
            if self._exchange.delivery.draining:
                self._exchange.delivery.gone.add(self.owner)

    def closed(self, end: End, unconfirmed: int) -> None:
        """Its counters outlive it for a while."""
        exchange, session = self._exchange, self._session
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
        """A page of the mailbox. A store that fails is asked again until it answers; the session stays."""
        if not self._entering.done():
            await asyncio.wait((self._entering,))
        if self.handover is not None:
            await self.handover.all_stored()
        pauses = Backoff(READ_RETRY_S_FIRST, READ_RETRY_S_MAX, random.random)
        level = logging.WARNING
        while True:
            try:
                return await self._common.mailboxes.read(self.owner, after)
            except MailboxFailed as error:
                event(_LOG, level, "mailbox cannot be read, trying again", session=self.name, reason=str(error))
                level = logging.DEBUG
            await asyncio.sleep(pauses.next_s())
