"""The way out to other relays: takes envelopes for twins of theirs, and puts each into the outbox of one relay."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from relay.delivery.delivery import PACE_S_MAX
from relay.federation.address_policy import PlaceRefused
from relay.federation.outbound.candidates import Candidates, Tried
from relay.federation.outbound.destination_quota import NamesOfSenders
from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.mailbox_migration import MovedMail
from relay.federation.outbound.outbox import HELD_BYTES_MAX, LIFETIME_S_MAX, Outboxes, OutboxFailed, OutboxFull
from relay.federation.settings import FederationSettings
from relay.routing_rules import RETRY_STORE_MS, Refusal
from rmb_peer.protocol.envelope import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.tasks import end_tasks

UNANSWERED_S_MAX = 15 * 60
"""How long an envelope waits for a relay that has never taken anything: its name may be made up."""

SHARE = 25
"""Percent of the relays that have never answered that one sender may name."""

RETRY_FULL_MS = 5000
"""When to try a full outbox again: a relay that takes anything has taken thousands by then."""


class _Behind(NamedTuple):
    """An envelope that waits until older mail of its twin has left a mailbox here."""

    twin: Twin
    data: bytes
    expires_at_s: int
    put: "asyncio.Future[int]"


class Federation:
    """All other relays, as the rest of this relay sees them.

    Attributes:
        relays: what is known of each.
        moved_mail: sends what waits here after twins that use other relays by now.
    """

    def __init__(
        self,
        outboxes: Outboxes,
        candidates: Candidates,
        relays: KnownRelays,
        settings: FederationSettings,
        moved_mail: MovedMail,
        *,
        domains: frozenset[str],
        wake: Callable[[str], None],
        now_s: Callable[[], float],
        payers: Callable[[bytes], str] = lambda data: "",
    ) -> None:
        """Set up.

        Args:
            outboxes: where envelopes wait.
            candidates: which relay they go to.
            relays: what waits for which relay.
            settings: the operator's.
            moved_mail: knows whether older mail has to leave first.
            domains: the names of this relay.
            wake: told of each relay for which something was put.
            now_s: Unix seconds.
            payers: who is charged for an envelope that has to wait, see `Mailboxes.append`.
        """
        self._payers = payers
        self._names = NamesOfSenders(max(1, settings.remotes_max * SHARE // 100), UNANSWERED_S_MAX)
        self._outboxes = outboxes
        self._candidates = candidates
        self.relays = relays
        self._settings = settings
        self.moved_mail = moved_mail
        self._behind: dict[int, list[_Behind]] = {}
        self._behind_bytes = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._domains = domains
        self._wake = wake
        self._now_s = now_s

    def put(self, twin: Twin, data: bytes, expires_at_s: int, *, absent_here: bool = False) -> "asyncio.Future[int]":
        """Take an envelope for a twin that uses other relays.

        Args:
            twin: the destination.
            data: the envelope as it came.
            expires_at_s: Unix seconds.
            absent_here: the twin uses this relay, too, but is not connected here; so only others are of use.

        Returns:
            a future, done when the envelope is safe; the result is how many wait for that relay. It fails with
            `PlaceRefused`, `OutboxFull` or `OutboxFailed`.
        """
        if not absent_here and (twin.id in self._behind or not self.moved_mail.settled(twin)):
            return self._put_behind(twin, data, expires_at_s)
        return self._put_now(twin, data, expires_at_s, absent_here=absent_here)

    def _put_behind(self, twin: Twin, data: bytes, expires_at_s: int) -> "asyncio.Future[int]":
        """Put an envelope when the mail that waits here for its twin has left."""
        if self._behind_bytes + len(data) > HELD_BYTES_MAX:
            return _refused(OutboxFull(f"older messages for twin {twin.id} have not left yet"))
        put: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        if twin.id not in self._behind:
            self._behind[twin.id] = []
            task = asyncio.create_task(self._put_after_mail(twin))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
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
        except PlaceRefused:
            failure = None  # each envelope is refused with that reason
        finally:  # in one turn of the event loop, so that nothing newer comes in between
            for waiting in self._behind.pop(twin.id):
                self._behind_bytes -= len(waiting.data)
                if failure is None:
                    put = self._put_now(waiting.twin, waiting.data, waiting.expires_at_s)
                    put.add_done_callback(partial(_pass_on, waiting.put))
                elif not waiting.put.done():
                    waiting.put.set_exception(failure)

    async def close(self) -> None:
        """Give back what waits behind older mail. Idempotent."""
        await end_tasks(list(self._tasks))

    def _put_now(
        self, twin: Twin, data: bytes, expires_at_s: int, *, absent_here: bool = False
    ) -> "asyncio.Future[int]":
        try:
            name = self._candidates.choose(twin, self._now_s())
            payers = "" if self.relays.takes(name) and not self._is_crowded() else self._payers(data)
            self._check_room(name, len(data), payers)
        except (PlaceRefused, OutboxFull) as error:
            return _refused(error)
        tried = Tried(refused=self._domains).text() if absent_here else ""
        life_s = LIFETIME_S_MAX if self.relays.has_answered(name) else UNANSWERED_S_MAX
        expires_at_s = min(expires_at_s, int(self._now_s()) + life_s)
        if not self.relays.has_answered(name):
            self.relays.unproven.add(1, len(data), 0)
        self.relays.count += 1
        self.relays.size_bytes += len(data)
        put = self._outboxes.put(name, data, expires_at_s, tried, payers)
        put.add_done_callback(partial(self._on_put, name, len(data)))
        return put

    def _on_put(self, name: str, size: int, put: "asyncio.Future[int]") -> None:
        if put.cancelled() or put.exception() is not None:
            self.relays.count -= 1
            self.relays.size_bytes -= size
            if not self.relays.has_answered(name):
                self.relays.unproven.add(-1, -size, 0)
        else:
            self._wake(name)

    async def forward(self, envelope: Envelope, data: bytes, twin: Twin) -> None:
        """Take over an envelope: it is safe when this returns.

        Args:
            envelope: the envelope.
            data: its serialised form, which is what is sent.
            twin: the destination; it uses other relays.

        Raises:
            LocalError: it was not taken; the text says why.
        """
        await self.put(twin, data, envelope.timestamp + envelope.expiration)

    async def retry(self, name: str) -> None:
        """Let whichever process sends to this relay try at once.

        Raises:
            OutboxFailed: the store is away.
        """
        await self._outboxes.order(name, retry=True)

    def reaches(self, twin: Twin) -> bool:
        """Whether a twin of this relay uses another one, too, that may be spoken to (spec rmb 10.8)."""
        try:
            return bool(self._candidates.permitted(twin))
        except PlaceRefused:
            return False

    @property
    def has_room(self) -> bool:
        """Whether `room` would not wait."""
        return self._outboxes.has_room()

    async def room(self) -> None:
        """Wait while the store is behind."""
        await self._outboxes.room()

    def pace_s(self, depth: int) -> float:
        """How long a sender should pause after an envelope when so many wait. A burst is slowed down before the outbox
        is full, as for mailboxes."""
        half = self._settings.entries_max // 2
        return PACE_S_MAX * (depth - half) / (self._settings.entries_max - half) if depth > half else 0.0

    def _is_crowded(self) -> bool:
        """Whether more waits than a burst for one relay explains. A stranger's own relays may take just enough to seem
        well, so from here on shares apply to all."""
        settings, relays = self._settings, self.relays
        many = relays.count > max(settings.entries_max, settings.all_entries_max // 8)
        return many or relays.size_bytes > max(settings.bytes_max, settings.all_bytes_max // 8)

    def _check_room(self, name: str, size: int, payers: str) -> None:
        settings, relays = self._settings, self.relays
        if not relays.has_answered(name):
            self._check_unproven(name, size, payers)
        if relays.count >= settings.all_entries_max:
            raise OutboxFull(f"outboxes for other relays are full: {settings.all_entries_max} messages wait")
        if relays.size_bytes + size > settings.all_bytes_max:
            raise OutboxFull(f"outboxes for other relays are full: {settings.all_bytes_max} bytes may wait")

    def _check_unproven(self, name: str, size: int, payers: str) -> None:
        """Names of relays are free, so those that have never taken anything leave half of the room to the others."""
        settings, relays, unproven = self._settings, self.relays, self.relays.unproven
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


def _pass_on(waiting: "asyncio.Future[int]", put: "asyncio.Future[int]") -> None:
    """How an envelope was put, to the one who has waited for it."""
    if waiting.done():
        return
    if put.cancelled():
        waiting.cancel()
    elif error := put.exception():
        waiting.set_exception(error)
    else:
        waiting.set_result(put.result())


def refusal_of(error: BaseException | None) -> Refusal:
    """What a requester is told when an envelope was not taken."""
    if isinstance(error, PlaceRefused):
        return Refusal("foreign", str(error))
    if isinstance(error, OutboxFull):
        return Refusal("outbox_full", f"{error}; try again in {RETRY_FULL_MS // 1000} s", retry_after_ms=RETRY_FULL_MS)
    text = str(error) if isinstance(error, OutboxFailed) else "the relay is shutting down"
    return Refusal("outbox_failed", f"failed to route message to another relay: {text}", retry_after_ms=RETRY_STORE_MS)
