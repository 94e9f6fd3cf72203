"""Error replies for requests that were accepted and later dropped: evicted, expired, or rejected by another relay.

The error has the form of spec rmb 6.3: code 0, no source (section 9, row 18), no signature, no payload. Only requests
get an error reply, so an error never causes another. For a local requester the error has no destination (spec rmb 6.8).
An error that is forwarded has one, because the other relay needs it for routing; relays accept unsigned errors
(`federation/inbound`).

The number and size of in-flight errors are bounded. Excess errors are dropped and counted, so that they never delay
the operation that caused them.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from relay.delivery.delivery import MailboxDelivery
from relay.log_lines import UID_CHARS_LOGGED_MAX, printable
from relay.mailboxes.base import MailboxFailed
from relay.monitoring.metrics import Metrics
from relay.routing_rules import SESSION_CHARS_MAX, uses_this_relay
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import relay_error, source_of
from rmb_peer.protocol.errors import LocalError
from rmb_peer.protocol.lifetime import ERROR_LIFETIME_S
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup
from rmb_peer.registry.lookup_queue import LOOKUP_S_MAX
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.runtime.logs import event, get_logger

UNDER_WAY_MAX = 1000
"""Maximum number of error replies that are being sent at once; further replies are dropped.

An estimate, chosen to exceed the number of requests that one mailbox cleanup step drops.
"""

UNDER_WAY_BYTES_MAX = 4 * 1024 * 1024
"""Maximum total size in bytes of the error replies that are being sent at once.

Limiting their number is not enough: each reply repeats its request's uid, whose length the requester chooses. The limit
was chosen by estimate.
"""

TEXT_CHARS_MAX = 2000
"""Maximum number of characters in the text of an error reply; a longer text is truncated.

The text may quote another relay. The limit is several times the longest text that this relay writes itself.
"""

CLOSE_S_MAX = 2.0
"""Seconds that shutdown waits for error replies that are still being sent, before cancelling them.

The value was chosen by estimate.
"""

_LOG = get_logger("relay")


TellSender = Callable[[Envelope, str], Awaitable[None]]
"""Callback that sends an error text to the requester of an envelope; the type of `ErrorReplies.tell_sender`."""


class ErrorReplies:
    """Sender of error replies to the requesters of dropped requests.

    Attributes:
        forward: sends an envelope to another relay (`Federation.forward`); `None` without federation.
    """

    def __init__(
        self,
        delivery: MailboxDelivery,
        lookup: TwinLookup,
        domains: frozenset[str],
        metrics: Metrics,
        now_s: Callable[[], float],
        *,
        under_way_max: int = UNDER_WAY_MAX,
        under_way_bytes_max: int = UNDER_WAY_BYTES_MAX,
        lookup_s_max: float = LOOKUP_S_MAX,
    ) -> None:
        """Set up the sending of error replies to the twins whose requests the relay has dropped.

        Args:
            delivery: appends to mailboxes.
            lookup: resolves twin ids to records.
            domains: the normalised names of this relay.
            metrics: the relay's counters; its `told` counter records the outcome of each error reply.
            now_s: returns the Unix time in seconds.
            under_way_max: the maximum number of error replies in flight.
            under_way_bytes_max: their maximum total size.
            lookup_s_max: the timeout of one registry lookup.
        """
        self.forward: Callable[[Envelope, bytes, Twin], Awaitable[None]] | None = None
        self._delivery = delivery
        self._lookup = lookup
        self._domains = domains
        self._metrics = metrics
        self._now_s = now_s
        self._in_flight_max = under_way_max
        self._in_flight_bytes_max = under_way_bytes_max
        self._lookup_s_max = lookup_s_max
        self._count = 0
        self._bytes = 0
        self._tasks: TaskSet[asyncio.Task[None]] = TaskSet()

    async def tell_sender(self, envelope: Envelope, text: str) -> None:
        """Send an error reply to the requester, and wait until it is stored, forwarded or dropped. Never raises.

        Args:
            envelope: the dropped envelope; only requests get a reply (spec rmb 6.3).
            text: the error text, for example `message has expired` (spec rmb 6.8).
        """
        if about := self._begin(envelope, text):
            await self._finish(about)

    def tell_soon(self, envelope: Envelope, text: str) -> None:
        """Send an error reply to the envelope's requester in a background task; see `tell_sender`."""
        if about := self._begin(envelope, text):
            self._tasks.keep(asyncio.get_running_loop().create_task(self._finish(about)))

    async def close(self) -> None:
        """Wait briefly for error replies that are being sent in the background, then cancel the rest. Idempotent."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CLOSE_S_MAX)
        await end_tasks(self._tasks)

    def _begin(self, envelope: Envelope, text: str) -> "_PendingError | None":
        """Prepare an error reply to `envelope`, and return the data needed to send it.

        The reply now counts against the limits on replies in flight. Return `None` if the envelope is not a request or
        has no usable source, or if a limit is reached.
        """
        about = _PendingError(envelope.uid, source_of(envelope), text[:TEXT_CHARS_MAX])
        why = None
        if envelope.WhichOneof("message") != "request":
            why = "no_request"
        elif about.source.twin == 0 or len(about.source.session or "") > SESSION_CHARS_MAX:
            why = "no_source"
        elif self._count >= self._in_flight_max or self._bytes + about.size > self._in_flight_bytes_max:
            why = "busy"
        if why:
            self._record_outcome(about, why)
            return None
        self._count += 1
        self._bytes += about.size
        return about

    async def _finish(self, about: "_PendingError") -> None:
        how = "cancelled"
        try:
            how = await self._send(about.uid, about.source, about.text)
        finally:
            self._count -= 1
            self._bytes -= about.size
            self._record_outcome(about, how)

    async def _send(self, uid: str, source: Address, text: str) -> str:
        """Send the error `text` for request `uid` to its requester `source`, locally or through another relay.

        Return the outcome as a metric label, such as "unknown_twin" or "lookup_failed".
        """
        if await self._delivery.connected_anywhere(source):
            return await self._deliver(uid, source, text, "session")
        twin = self._lookup.peek(source.twin)
        try:
            if isinstance(twin, NotCached):
                async with asyncio.timeout(self._lookup_s_max):
                    twin = await self._lookup.get(source.twin)
        except (RegistryUnavailable, TimeoutError):
            return "lookup_failed"
        if twin is None:
            return "unknown_twin"
        if uses_this_relay(twin, self._domains):
            return await self._deliver(uid, source, text, "mailbox")
        return await self._forward(uid, source, text, twin)

    async def _deliver(self, uid: str, source: Address, text: str, how: str) -> str:
        data = relay_error(uid, text, int(self._now_s()), None).SerializeToString()
        try:
            await self._delivery.deliver(source, data, ERROR_LIFETIME_S)
        except MailboxFailed:
            return "store_failed"
        return how

    async def _forward(self, uid: str, source: Address, text: str, twin: Twin) -> str:
        if self.forward is None:
            return "no_forwarding"
        error = relay_error(uid, text, int(self._now_s()), source)
        try:
            await self.forward(error, error.SerializeToString(), twin)
        except LocalError:
            return "not_forwarded"
        return "relay"

    def _record_outcome(self, about: "_PendingError", how: str) -> None:
        self._metrics.told[how] += 1
        if _LOG.isEnabledFor(logging.DEBUG):
            event(
                _LOG,
                logging.DEBUG,
                "dropped, sender told" if how in ("session", "mailbox", "relay") else "dropped, sender not told",
                uid=about.uid[:UID_CHARS_LOGGED_MAX],
                source=printable(about.source),
                how=how,
                reason=about.text,
            )


@dataclass(frozen=True, slots=True)
class _PendingError:
    """The data needed for an error reply: the request's uid and source, and the error text."""

    uid: str
    source: Address
    text: str

    @property
    def size(self) -> int:
        return len(self.uid) + len(self.source.session or "")
