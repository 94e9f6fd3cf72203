"""The entry point of outbound federation: queues each envelope for a remote twin in the outbox of one relay."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from relay.delivery.delivery import PACE_S_MAX
from relay.directory.addresses import AddressForbidden
from relay.federation.outbound.candidates import Candidates, Tried
from relay.federation.outbound.destination_quota import DestinationQuota
from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.mailbox_migration import MailboxMigrator
from relay.federation.outbound.outbox import HELD_BYTES_MAX, LIFETIME_S_MAX, Outboxes
from relay.federation.outbound.outbox_records import OutboxFailed, OutboxFull
from relay.federation.outbound.partner_shares import PartnerShares, flow_counter, flow_counter_of
from relay.federation.settings import FederationSettings
from relay.routing_rules import RETRY_STORE_MS, Refusal, is_foreign
from rmb_peer.protocol.large_envelope import for_routing
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks
from rmb_peer.runtime.lru import Lru

if TYPE_CHECKING:
    from relay.directory.border import Border

UNANSWERED_S_MAX = 15 * 60
"""Maximum time an envelope is queued for a relay that has never accepted one, since the name may be fake."""

SHARE = 25
"""Limit on the number of unproven relays for which one sender may queue envelopes.

An unproven relay has never accepted an envelope. The value is a percentage of `remotes_max`, the maximum number of
relays with queued envelopes.
"""

COUNTED_FRACTION = 1 / 64
"""The backlog, as a part of one outbox, from which entries are counted per twin. Ordinary traffic stays below it."""

STALLED_MAX = 1024
STALLED_FOR_S = 1.0
"""How many twins `note_stalled` remembers, and for how long."""

RETRY_FULL_MS = 5000
"""Retry delay reported for a full outbox. A working relay accepts thousands of envelopes in this time."""


class _Behind(NamedTuple):
    """A new envelope for a twin that has moved to another relay, held in memory to preserve message order.

    It is queued for that relay after the twin's older messages have been moved out of its local mailboxes.
    """

    twin: Twin
    data: bytes
    expires_at_s: int
    put: "asyncio.Future[int]"


class Federation:
    """The interface through which this relay forwards envelopes to other relays.

    Attributes:
        relays: the number of queued envelopes and the recent failures of each remote relay.
        moved_mail: migrates the local mailboxes of twins that have moved to other relays.
    """

    def __init__(
        self,
        outboxes: Outboxes,
        candidates: Candidates,
        relays: KnownRelays,
        settings: FederationSettings,
        moved_mail: MailboxMigrator,
        *,
        domains: frozenset[str],
        wake: Callable[[str], None],
        now_s: Callable[[], float],
        payers: Callable[[bytes], str] = lambda data: "",
        border: "Border | None" = None,
        recheck: Callable[[], None] = lambda: None,
    ) -> None:
        """Create the object that queues envelopes for other relays.

        Args:
            outboxes: the queues per relay.
            candidates: selects the relay for an envelope.
            relays: the queued envelopes and health of each remote relay.
            settings: the outbound federation settings.
            moved_mail: forwards the locally stored messages of twins that have moved to other relays.
            domains: the names of this relay.
            wake: called with a relay's name after an envelope is queued for it.
            now_s: returns Unix seconds.
            payers: returns the keys of the storage quotas that an envelope counts against, see `Mailboxes.append`.
            border: the border to partner networks, if this relay is in a network.
            recheck: makes the senders check their queued envelopes again.
        """
        self._recheck = recheck
        self._border = border
        self._partner_shares = PartnerShares(relays, settings)
        self._payers = payers
        self._names = DestinationQuota(max(1, settings.remotes_max * SHARE // 100), UNANSWERED_S_MAX)
        self._outboxes = outboxes
        self._candidates = candidates
        self.relays = relays
        self._settings = settings
        self.moved_mail = moved_mail
        self._behind: dict[int, list[_Behind]] = {}
        self._behind_bytes = 0
        self._stalled_s: Lru[int, float] = Lru(STALLED_MAX)
        self._tasks: TaskSet[asyncio.Task[None]] = TaskSet()
        self._domains = domains
        self._wake = wake
        self._now_s = now_s

    def connected(self, twin: Twin) -> None:
        """Note that a site has connected. If its record lacks this relay, its envelopes may wait for a failed one."""
        if is_foreign(twin, self._domains):
            self._recheck()

    def put(self, twin: Twin, data: bytes, expires_at_s: int, *, absent_here: bool = False) -> "asyncio.Future[int]":
        """Queue an envelope for a twin that uses other relays.

        Args:
            twin: the destination.
            data: the envelope as received.
            expires_at_s: Unix seconds.
            absent_here: the twin also uses this relay but is not connected here, so only its other relays are tried.

        Returns:
            a future that resolves to the outbox's length once the envelope is stored. It fails with `AddressForbidden`,
            `OutboxFull` or `OutboxFailed`.
        """
        if not absent_here and (twin.id in self._behind or not self.moved_mail.settled(twin)):
            return self._put_behind(twin, data, expires_at_s)
        return self._put_now(twin, data, expires_at_s, absent_here=absent_here)

    def _put_behind(self, twin: Twin, data: bytes, expires_at_s: int) -> "asyncio.Future[int]":
        """Hold back a new envelope for a twin that changed relays, so that it does not overtake older messages.

        The envelope waits in memory while the twin's local mailboxes are moved to an outbox. It is then queued after
        those messages.
        """
        if self._behind_bytes + len(data) > HELD_BYTES_MAX:
            return _refused(OutboxFull(f"older messages for twin {twin.id} have not left yet"))
        put: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        if twin.id not in self._behind:
            self._behind[twin.id] = []
            self._tasks.keep(asyncio.create_task(self._put_after_mail(twin)))
        self._behind[twin.id].append(_Behind(twin, data, expires_at_s, put))
        self._behind_bytes += len(data)
        return put

    async def _put_after_mail(self, twin: Twin) -> None:
        failure: OutboxFailed | None = OutboxFailed("the relay is shutting down")
        try:
            await self.moved_mail.leave(twin)
            failure = None
        except OutboxFailed as error:
            failure = error
        except AddressForbidden:
            failure = None  # `_put_now` rejects each envelope with that reason
        finally:  # no await below, so that no newer envelope overtakes
            for waiting in self._behind.pop(twin.id):
                self._behind_bytes -= len(waiting.data)
                if failure is None:
                    put = self._put_now(waiting.twin, waiting.data, waiting.expires_at_s)
                    put.add_done_callback(partial(_copy_result, waiting.put))
                elif not waiting.put.done():
                    waiting.put.set_exception(failure)

    async def close(self) -> None:
        """Cancel the forwarding of envelopes that still wait in memory. Idempotent.

        These envelopes are for twins that have changed relays. They wait for the twin's older messages to move from
        local mailboxes to an outbox.
        """
        await end_tasks(list(self._tasks))

    def note_stalled(self, twin_id: int) -> None:
        """Apply the senders' quotas to the next envelopes for a twin that takes nothing, as if its relay failed."""
        self._stalled_s.put(twin_id, self._now_s())

    def _put_now(
        self, twin: Twin, data: bytes, expires_at_s: int, *, absent_here: bool = False
    ) -> "asyncio.Future[int]":
        try:
            name = self._candidates.choose(twin, self._now_s())
            takes = self.relays.takes(name) or self.relays.is_busy(name)
            if (stalled_s := self._stalled_s.get(twin.id)) and abs(self._now_s() - stalled_s) < STALLED_FOR_S:
                takes = False
            payers = "" if takes and not self._is_crowded() else self._payers(data)
            if self._border is not None:
                payers = self._border.payer(data) or payers  # a guest's envelope, on its way to an own relay
            self._check_capacity(name, len(data), payers)
            has_room = True
            if self._border is not None and twin.id in self._border.guests:
                has_room = self._partner_shares.take(self._border, name, twin.id, len(data))
        except (AddressForbidden, OutboxFull) as error:
            return _refused(error)
        tried = Tried(refused=self._domains).text() if absent_here else ""
        life_s = LIFETIME_S_MAX if self.relays.has_answered(name) else UNANSWERED_S_MAX
        expires_at_s = min(expires_at_s, int(self._now_s()) + life_s)
        if not self.relays.has_answered(name):
            self.relays.unproven.add(1, len(data), 0)
        self.relays.count += 1
        self.relays.size_bytes += len(data)
        count_max, bytes_max = self.outbox_limits
        if max(self.relays.count / count_max, self.relays.size_bytes / bytes_max) > COUNTED_FRACTION:
            counter = flow_counter_of(for_routing(data)) if self._is_guest(twin) else f">{twin.id}"
            payers = f"{payers} {'' if has_room else '! '}{counter}".lstrip()
        put = self._outboxes.put(name, data, expires_at_s, tried, payers)
        put.add_done_callback(partial(self._on_put, name, len(data)))
        return put

    def _is_guest(self, twin: Twin) -> bool:
        return self._border is not None and twin.id in self._border.guests

    def _on_put(self, name: str, size: int, put: "asyncio.Future[int]") -> None:
        if put.cancelled() or put.exception() is not None:
            self.relays.count -= 1
            self.relays.size_bytes -= size
            if not self.relays.has_answered(name):
                self.relays.unproven.add(-1, -size, 0)
        else:
            self._wake(name)

    async def forward(self, envelope: Envelope, data: bytes, twin: Twin) -> None:
        """Queue an envelope for another relay, and return once it is stored in Redis.

        Args:
            envelope: the parsed envelope.
            data: its serialised form, which is sent unchanged.
            twin: the destination, which uses other relays.

        Raises:
            LocalError: the envelope was rejected.
        """
        await self.put(twin, data, envelope.timestamp + envelope.expiration)

    async def retry(self, name: str) -> None:
        """Make the process that sends to relay `name` skip its backoff and retry now.

        Raises:
            OutboxFailed: Redis is unavailable.
        """
        await self._outboxes.order(name, retry=True)

    def reaches(self, twin: Twin) -> bool:
        """Return whether `twin` also uses a remote relay that this relay may connect to (spec rmb 10.8)."""
        try:
            return bool(self._candidates.permitted(twin))
        except AddressForbidden:
            return False

    @property
    def has_room(self) -> bool:
        """Whether the buffer of envelopes waiting to be written to outboxes in Redis can take more without waiting."""
        return self._outboxes.has_room()

    async def room(self) -> None:
        """Wait until the write buffer for the outboxes has free capacity (backpressure from Redis)."""
        await self._outboxes.room()

    @property
    def outbox_limits(self) -> tuple[int, int]:
        """The most envelopes and bytes that one outbox holds."""
        return self._settings.entries_max, self._settings.bytes_max

    async def outbox_state(self, twin: Twin, parts: int = 1, source: int = 0) -> tuple[int, int, bool]:
        """Return the envelopes and bytes in the outbox that `put` would choose, and whether its relay works.

        The envelopes and bytes for other twins are divided by `parts`. Given a `source`, a guest's share holds only
        the messages from that twin.

        Raises:
            AddressForbidden, OutboxFailed: there is no such outbox, or Redis is unavailable.
        """
        name = self._candidates.choose(twin, self._now_s())
        (view,) = await self._outboxes.look([name])
        count = view.count
        size = view.size_bytes if view.count else 0
        if parts > 1 and count and source:
            count, size = await self._outboxes.charged(name, flow_counter(source, twin.id))
        elif parts > 1 and count:
            own, own_size = await self._outboxes.charged(name, f">{twin.id}")
            count = own + (count - own) // parts
            size = own_size + (size - own_size) // parts
        elif parts == 1 and self._is_guest(twin):
            count, size = map(max, (count, size), self._partner_shares.used(name))
        return count, size, self.relays.works(name) or self.relays.is_busy(name)

    def pace_s(self, depth: int) -> float:
        """Return the seconds to delay a client whose envelope was just queued in an outbox of `depth` envelopes.

        The delay is 0 until the outbox is half full, and then grows, to throttle a burst.
        """
        half = self._settings.entries_max // 2
        return PACE_S_MAX * (depth - half) / (self._settings.entries_max - half) if depth > half else 0.0

    def _is_crowded(self) -> bool:
        """Return whether the outboxes hold so much that per-sender quotas apply even to healthy remote relays.

        The total, in envelopes or bytes, must exceed both the limit of one outbox and an eighth of the overall limit.
        Quotas for failing relays alone are not enough: an attacker's relays may accept just enough envelopes to look
        healthy.
        """
        settings = self._settings
        relays = self.relays
        many = relays.count > max(settings.entries_max, settings.all_entries_max // 8)
        return many or relays.size_bytes > max(settings.bytes_max, settings.all_bytes_max // 8)

    def _check_capacity(self, name: str, size: int, payers: str) -> None:
        settings = self._settings
        relays = self.relays
        if not relays.has_answered(name):
            self._check_unproven(name, size, payers)
        if relays.count >= settings.all_entries_max:
            raise OutboxFull(f"outboxes for other relays are full: {settings.all_entries_max} messages wait")
        if relays.size_bytes + size > settings.all_bytes_max:
            raise OutboxFull(f"outboxes for other relays are full: {settings.all_bytes_max} bytes may wait")

    def _check_unproven(self, name: str, size: int, payers: str) -> None:
        """Raise `OutboxFull` if a limit for unproven relays (those that have never accepted an envelope) is reached.

        Relay names cost nothing to invent, so unproven relays together get only half of the total capacity.
        """
        settings = self._settings
        relays = self.relays
        unproven = self.relays.unproven
        if unproven.count >= settings.all_entries_max // 2 or unproven.size_bytes + size > settings.all_bytes_max // 2:
            raise OutboxFull("too much waits for relays that have never answered")
        if name in relays.views:
            return
        if unproven.relays >= settings.remotes_max:
            raise OutboxFull(f"messages wait for {settings.remotes_max} relays already that have never answered")
        if not all(self._names.take(payer, name, self._now_s()) for payer in payers.split()):
            raise OutboxFull("your messages are for too many relays that have never answered")


def _refused(error: Exception) -> "asyncio.Future[int]":
    refused: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    refused.set_exception(error)
    return refused


def _copy_result(waiting: "asyncio.Future[int]", put: "asyncio.Future[int]") -> None:
    """Complete the future `waiting` with the result, exception or cancellation of `put`, an outbox write."""
    if waiting.done():
        return
    if put.cancelled():
        waiting.cancel()
    elif error := put.exception():
        waiting.set_exception(error)
    else:
        waiting.set_result(put.result())


def refusal_of(error: BaseException | None) -> Refusal:
    """Convert an error from `Federation.put` into the rejection that is sent to the requester."""
    if isinstance(error, AddressForbidden):
        return Refusal("foreign", str(error))
    if isinstance(error, OutboxFull):
        return Refusal("outbox_full", f"{error}; try again in {RETRY_FULL_MS // 1000} s", retry_after_ms=RETRY_FULL_MS)
    text = str(error) if isinstance(error, OutboxFailed) else "the relay is shutting down"
    return Refusal("outbox_failed", f"failed to route message to another relay: {text}", retry_after_ms=RETRY_STORE_MS)
