"""The end of the outbound path: counts the messages in flight, and records what has become of each."""

import asyncio
import logging
import time
from collections.abc import Sequence

from rmb_peer.durable.endings import Ending
from rmb_peer.endpoint.drafts import Sending
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gateway.sending.outbox_writer import OutboxEntryTracker, OutboxWriter
from rmb_peer.gateway.sending.outgoing import Outgoing
from rmb_peer.gateway.sending.parked_responses import ParkedResponses
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.causes import Cause
from rmb_peer.protocol.errors import BadRequest, MessageTooLarge, OtherError, RefusedByRelay, RmbError, root_reason
from rmb_peer.protocol.ids import once_id, request_uid
from rmb_peer.protocol.lifetime import ERROR_LIFETIME_S
from rmb_peer.protocol.plain_message import PlainMessage
from rmb_peer.queues.base import DeadLetter, Delivery, PendingRequest, RequestEnding, TakenItem
from rmb_peer.queues.codec.destinations import addressed, with_destination
from rmb_peer.queues.codec.messages import (
    MalformedMessage,
    local_error,
    parse_response,
    relay_error,
)
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.outgoing_envelope import DeliveryState

TOLD_MARK_TTL_S = 3600
"""Seconds for which Redis remembers that an error was pushed to a local caller, so that it is not pushed twice; longer
than any message's lifetime.
"""

_LOG = get_logger("gateway")


class Copy(Sending):
    """A local program's message on its way to destination number `index`. It is in flight from its creation.

    `tracker` is `None` if the outbox entry has no other copies.
    """

    __slots__ = ("_outcomes", "index", "plan", "tracker")

    is_patient = True

    def __init__(
        self,
        outcomes: "SendOutcomes",
        plan: Outgoing,
        message: PlainMessage,
        index: int,
        tracker: OutboxEntryTracker | None,
    ) -> None:
        self._outcomes = outcomes
        self.plan = plan
        self.index = index
        self.tracker = tracker
        self.message = message
        self.large = plan.large
        self.shared = plan.shared
        request = plan.request
        self.signed = request is not None and request.signed
        self.compress = request is not None and request.compress
        self.any_format = False
        self.accounts = ()
        outcomes.enter(plan)

    def arrived(self, reached: DeliveryState) -> None:
        self._outcomes.arrived(self, reached)

    def failed(self, error: RmbError) -> None:
        self._outcomes.failed(self, error)

    def postponed(self, error: RmbError) -> None:
        self._outcomes.postponed(self, error)


class SendOutcomes:
    """Turns the outcomes of local programs' messages into journal events, errors, dead letters and outbox deletions.

    Attributes:
        in_flight: the number of copies without an outcome, except those that a relay makes wait.
        is_full: whether their number or their bytes have reached the limit.
        parked: the responses that wait only in the outbox.
    """

    def __init__(
        self, endpoint: Endpoint, writer: OutboxWriter, uid_key: bytes, journal: Journal, count_max: int, bytes_max: int
    ) -> None:
        """`count_max` and `bytes_max` limit the copies in flight. The other arguments are those of `Outbound`."""
        self.in_flight = self._bytes = 0
        self.is_full = False
        self.parked = ParkedResponses()
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._has_room = asyncio.Event()
        self._endpoint = endpoint
        self._writer = writer
        self._uid_key = uid_key
        self._journal = journal

    def enter(self, plan: Outgoing) -> None:
        """Count one copy of a message as in flight."""
        self.in_flight += 1
        self._bytes += len(plan.taken.raw)
        self.is_full = self.in_flight >= self._count_max or self._bytes >= self._bytes_max

    def leave(self, plan: Outgoing, index: int) -> None:
        """Stop counting a copy, unless that was done when it was postponed."""
        if plan.postponed is None or index not in plan.postponed:
            self.in_flight -= 1
            self._bytes -= len(plan.taken.raw)
            if self.is_full and self.in_flight < self._count_max and self._bytes < self._bytes_max:
                self.is_full = False
                self._has_room.set()

    async def room(self) -> None:
        """Wait until `is_full` is false."""
        while self.is_full:
            self._has_room.clear()
            await self._has_room.wait()

    def arrived(self, copy: Copy, reached: DeliveryState) -> None:
        """Finish a copy that was sent. `reached` says how far it got, such as into the receiver's mailbox."""
        self._journal.note(copy.message.uid, str(reached), twin=copy.message.destination.twin)
        self._end(copy)

    def postponed(self, copy: Copy, error: RmbError) -> None:
        """Record that a relay makes a copy wait. It stays in the outbox and is retried."""
        plan = copy.plan
        offline = {"offline": True} if error.cause is Cause.OFFLINE else {}
        self._journal.note(plan.uid, "postponed", twin=plan.twin(copy.index), why=str(error), **offline)
        self.leave(plan, copy.index)  # first, because `leave` skips the copies that are marked as postponed
        plan.postponed = plan.postponed or set()
        plan.postponed.add(copy.index)

    def failed(self, copy: Copy, error: RmbError) -> None:
        """Finish a copy that could not be sent, and tell its caller. Park a response that can be sent later."""
        plan = copy.plan
        to = copy.message.destination
        left_s = copy.message.timestamp + copy.message.expiration - time.time()
        if plan.waiting is None and isinstance(error, RefusedByRelay) and 0 < error.retry_after_ms / 1000 < left_s:
            self.postponed(copy, error)
            self.parked.add(plan)
            return
        self._journal.note(plan.uid, "not-sent", twin=to.twin, code=error.code, why=root_reason(error))
        if plan.waiting is None or isinstance(error, BadRequest):  # a request's large payload is validated late
            self.add_dead_letter(plan.taken, error, plan.uid)
        if plan.waiting is not None:
            self._report_destination_error(plan.waiting, to.twin, error)
        elif isinstance(error, MessageTooLarge | BadRequest) and not plan.explains:
            # The remote caller gets an error instead. `explains` prevents a loop if that cannot be sent either.
            problem = (
                MessageTooLarge(f"the service's answer was too large: {error}")
                if isinstance(error, MessageTooLarge)
                else OtherError(f"the service's answer was unusable: {error}")
            )
            self.leave(plan, copy.index)
            instead = self.error_response(plan.taken, to, plan.uid, problem)
            self._endpoint.start(Copy(self, instead, instead.envelope, copy.index, copy.tracker))
            return
        self._end(copy)

    def _end(self, copy: Copy) -> None:
        self.leave(copy.plan, copy.index)
        if copy.tracker is None:
            self._writer.acknowledge((copy.plan.taken.entry,))
        else:
            copy.tracker.one_ended()

    def error_response(self, taken: TakenItem, receiver: Address, uid: str, error: RmbError) -> Outgoing:
        """Build an error message that tells the remote caller why a local service's response cannot be sent."""
        once = once_id(self._uid_key, taken.entry, 0)
        message = PlainMessage("error", uid, receiver, 0, ERROR_LIFETIME_S, once, text=str(error), code=error.code)
        return Outgoing(taken, None, message, explains=True)

    def reject(
        self,
        taken: TakenItem,
        error: RmbError,
        reply_to: str | None,
        reference: str | None,
        sites: Sequence[int | str] = (),
    ) -> None:
        """Make an invalid item a dead letter, and tell its caller, if that is known."""
        if reply_to is not None:
            self.report_error(reply_to, reference, error, f"told:{taken.entry}", sites[0] if len(sites) == 1 else 0)
        uid = self._uid_of(taken)
        self._journal.note(uid, "refused", ref=reference, code=error.code, why=str(error))
        self.add_dead_letter(taken, error, uid)
        self._writer.acknowledge((taken.entry,))

    def add_dead_letter(self, taken: TakenItem, error: RmbError, uid: str) -> None:
        """Queue a dead letter for an item. That of a durable message raises a problem if no program gets its error."""
        is_unheard = isinstance(error, MalformedMessage) and error.is_durable and not error.reply_to
        ending = Ending.UNDELIVERED.value.label if is_unheard else ""
        self._writer.add_dead_letter(DeadLetter(taken.kind, taken.raw, str(error), uid, ending=ending))

    def _uid_of(self, taken: TakenItem) -> str:
        """Return the correlation id (uid) of a request or response taken from Redis, for the event log and dead
        letters; empty for a malformed response.
        """
        if taken.kind == "request":
            return request_uid(self._uid_key, taken.entry)
        try:
            return parse_response(taken.raw).uid
        except MalformedMessage:
            return ""

    def _report_destination_error(self, waiting: PendingRequest, twin: int, error: RmbError) -> None:
        """Queue an error for the local caller's reply list, saying that its request to `twin` failed.

        It is dropped if a response or error for that destination came first.
        """
        event(_LOG, logging.DEBUG, "told", list=waiting.reply_to, code=error.code, reason=str(error))
        value = addressed(self._error_value(waiting.reference, error), waiting, twin)
        ending = RequestEnding.of(waiting, twin, ours=True)
        self._writer.send_error(Delivery(waiting.reply_to, value, (), 0, ending))

    def report_error(self, reply_to: str, reference: str | None, error: RmbError, mark: str, site: int | str) -> None:
        """Queue an error for a request that has no record. `mark` is the error's deduplication key."""
        event(_LOG, logging.DEBUG, "told", list=reply_to, code=error.code, reason=str(error))
        value = with_destination(self._error_value(reference, error), site)
        self._writer.send_error(Delivery(reply_to, value, (mark,), TOLD_MARK_TTL_S))

    def _error_value(self, reference: str | None, error: RmbError) -> bytes:
        if isinstance(error, RefusedByRelay):
            return relay_error(reference, error.code, str(error), int(time.time()))
        return local_error(reference, error.code, str(error))
