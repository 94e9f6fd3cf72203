"""The outbound path: sends messages from local programs' Redis lists to relays (spec rmb 5.2, 5.4, 5.5).

Each message is dequeued and parsed. One copy per destination is encrypted and signed. Meanwhile, a request is recorded
in Redis as awaiting responses. The copies are then sent, and the outbox entry is deleted.

A message that cannot be sent becomes a dead letter, and its caller gets an error on the `ret` list.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from functools import partial

from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.sender import Draft, SendBarrier, SharedPayload
from rmb_peer.gateway.deadlines import GRACE_S
from rmb_peer.gateway.durable_items import DurableItems
from rmb_peer.gateway.envelopes import (
    LargeDat,
    large_payloads,
    request_envelope,
    response_envelope,
    with_payload,
    without_large,
)
from rmb_peer.gateway.name_routing import NameRouting
from rmb_peer.gateway.outbox_writer import OutboxEntryTracker, OutboxWriter
from rmb_peer.gateway.outgoing import Outgoing, note_taken
from rmb_peer.gateway.pending import PendingRequests
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import Envelope, destination_of
from rmb_peer.protocol.errors import BadRequest, MessageTooLarge, OtherError, RefusedByRelay, RequestExpired, RmbError
from rmb_peer.protocol.ids import once_id, request_uid
from rmb_peer.protocol.lifetime import ERROR_LIFETIME_S
from rmb_peer.protocol.names import check_command
from rmb_peer.queues.base import DeadLetter, Delivery, LocalQueues, PendingRequest, RequestEnding, TakenItem
from rmb_peer.queues.destinations import addressed, with_destination
from rmb_peer.queues.journal import Journal
from rmb_peer.queues.messages import (
    MalformedMessage,
    OutgoingResponse,
    local_error,
    parse_request,
    parse_response,
    relay_error,
)
from rmb_peer.registry.group_members import GroupMembers
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.streaming.streams import Streams
from rmb_peer.transport.outgoing_envelope import DeliveryState

TAKE_COUNT = 256
"""Maximum number of outgoing messages taken from Redis at once: large enough to amortise the round trip, small enough
to keep latency low.
"""

IN_FLIGHT_ENTRIES_MAX = 4096
"""Maximum number of messages taken from Redis whose sending has not yet succeeded or failed.

It is four times the messages that one relay connection may have unacknowledged.
"""

IN_FLIGHT_BYTES_MAX = 64 * 1024 * 1024
"""Maximum total bytes of the messages that were taken from Redis and are still being sent.

This is enough for four messages of the maximum size.
"""

TOLD_MARK_TTL_S = 3600
"""Seconds for which Redis remembers that an error was pushed to a local caller, so that it is not pushed twice; longer
than any message's lifetime.
"""

YIELD_EVERY = 32
"""Number of messages that are signed in a row (1 to 2 ms) before other asyncio tasks get to run.

These messages go to the relay in one WebSocket frame. A smaller value would mean more frames, and so wake the relay and
the receiver more often.
"""

FIRST_FRAME = 8
"""Number of messages that are sent early from a small batch, before the rest of the batch is signed.

The relay and the receiver can then process them while the gateway signs the rest. A batch is small if it has at most
`YIELD_EVERY` messages.
"""

_LOG = get_logger("gateway")


class Outbound:
    """The sender of messages that local programs push to Redis."""

    def __init__(
        self,
        endpoint: Endpoint,
        queues: LocalQueues,
        remembered: PendingRequests,
        writer: OutboxWriter,
        uid_key: bytes,
        journal: Journal,
        names: SiteNames | None = None,
        tasks: asyncio.TaskGroup | None = None,
        *,
        streams: Streams | None = None,
        durable: DurableItems | None = None,
        groups: GroupMembers | None = None,
    ) -> None:
        """Create the sender of local programs' messages; `run` starts it.

        Args:
            endpoint: seals, signs and sends.
            queues: the local programs' Redis lists.
            remembered: the in-memory cache of requests that await responses.
            writer: records in Redis whether each message was sent or failed.
            uid_key: the key from which the correlation ids (uids) of requests are derived; see `LocalQueues.uid_key`.
            journal: the log of what happens to each message.
            names: resolves the site names in `dst`; without it, requests to names are rejected.
            tasks: owns the tasks that resolve names; required with `names`.
            streams: takes over the responses that are parts of a stream.
            durable: takes over durable messages and the responses to them.
            groups: expands a group in `dst`.
        """
        self._endpoint = endpoint
        self._queues = queues
        self._pending = remembered
        self._writer = writer
        self._uid_key = uid_key
        self._journal = journal
        self._names = (
            None
            if names is None or tasks is None
            else NameRouting(names, tasks, queues, remembered, writer, uid_key, journal, self._resolved, groups)
        )
        self.streams = streams
        self.durable = durable
        self.on_response: Callable[[OutgoingResponse], None] = lambda _: None
        self.last_handled = "0-0"
        """The id of the last outbox entry that was read and, if it is a request, recorded."""
        self._in_flight = 0
        self._in_flight_bytes = 0
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()

    @property
    def in_flight(self) -> int:
        """The number of messages taken from Redis whose sending has not yet succeeded or failed."""
        return self._in_flight

    async def run(self) -> None:
        """Dequeue and send messages until cancelled."""
        while True:
            await self._has_capacity.wait()
            items = await self._queues.take(TAKE_COUNT)
            await self.handle(items)
            self.last_handled = items[-1].entry

    async def handle(self, items: Sequence[TakenItem]) -> None:
        """Parse requests and responses that local programs pushed to Redis, and send the valid ones to relays."""
        large = await large_payloads(items)
        plans = [plan for taken in items if (plan := self._read(taken, large.get(taken.entry))) is not None]
        if len(plans) < len(items):
            if self.durable is not None:
                others = await self.durable.hand_over()
                plans += filter(None, (self._read(one, large.get(one.entry), again=True) for one in others))
            # Write the rejections first. Every entry up to the last recorded request counts as recorded, so after a
            # crash the next run would otherwise expect a deadline to report a rejected entry.
            await self._writer.flush()
        outgoing = await self._still_open(plans if self._names is None else await self._names.expand(plans))
        requests = [plan.waiting for plan in outgoing if plan.waiting is not None and not plan.taken.remembered]
        if not requests:
            await self._submit(outgoing)
            await asyncio.sleep(0)  # let them be sent before the next dequeue
            return
        # Do not send a request or report an error until its pending-request record is in Redis. Sealing and signing
        # overlap with the write: they take about as long, and not sleeping keeps the CPU caches warm.
        hold = SendBarrier()
        store_task = asyncio.create_task(self._store_pending(requests, hold))
        try:
            await asyncio.sleep(0)  # let the Redis command be sent
            await self._submit(outgoing, hold, store_task)
            await store_task
        finally:
            store_task.cancel()

    async def _submit(
        self,
        outgoing: Sequence[Outgoing],
        hold: SendBarrier | None = None,
        store_task: asyncio.Task[None] | None = None,
    ) -> None:
        count = 0
        names = self._names
        shared = {} if names is None else names.shared_trackers(outgoing)
        for plan in outgoing:
            held = None if plan.waiting is None or plan.taken.remembered else hold
            tracker = shared.get(plan.taken.entry) or OutboxEntryTracker(
                plan.taken.entry, len(plan.indices), self._writer
            )
            for index in plan.indices:
                if not self._has_capacity.is_set():  # build copies lazily: `dst` and the payload may both be large
                    if store_task is not None:
                        await store_task  # frees the capacity of held drafts; raises on failure
                    await self._has_capacity.wait()
                if plan.name is not None and names is not None and names.must_wait(plan):
                    if store_task is not None:
                        await store_task  # the record must exist before its destination is filled in
                    self._count(1, len(plan.taken.raw))
                    names.hold(plan, tracker)
                else:
                    self._send(plan, tracker, index, held)
                count += 1
                if count % YIELD_EVERY == 0 or (count == FIRST_FRAME and count < len(outgoing) <= YIELD_EVERY):
                    await asyncio.sleep(0)

    def _resolved(self, plan: Outgoing, tracker: OutboxEntryTracker, error: RmbError | None) -> None:
        """Send a request that waited for a site name, or report the lookup's error to its caller."""
        if error is not None:
            self._failed(plan, tracker, 0, error)
        else:
            self._release_capacity(plan, 0)
            self._send(plan, tracker, 0, None)

    async def _store_pending(self, requests: Sequence[PendingRequest], hold: SendBarrier) -> None:
        """Write the records of requests that await responses to Redis, then release `hold` so that they can be sent."""
        await self._queues.remember(requests)
        self._pending.keep(requests)
        hold.release()

    async def _still_open(self, outgoing: list[Outgoing]) -> list[Outgoing]:
        """Return the messages that still have to be sent, omitting work that was finished before a restart.

        A request recovered from the outbox keeps only the destinations that have no response or error yet. If none is
        left, it is deleted from the outbox.
        """
        again = [(plan, plan.waiting) for plan in outgoing if plan.taken.remembered and plan.waiting is not None]
        if not again:
            return outgoing
        if self._names is not None:
            await self._names.restore_twins(outgoing)
        again = [(plan, plan.waiting or waiting) for plan, waiting in again]
        still_open = await self._queues.still_open([waiting for _, waiting in again])
        for (plan, waiting), twins in zip(again, still_open, strict=True):
            plan.indices = [index for index, twin in enumerate(waiting.destinations) if twin in twins]
        unfinished = {plan.taken.entry for plan, _ in again if plan.indices}
        self._writer.acknowledge({plan.taken.entry for plan, _ in again} - unfinished)
        return [plan for plan in outgoing if plan.indices]

    def _read(self, taken: TakenItem, large: LargeDat | None, *, again: bool = False) -> Outgoing | None:
        """Parse an item. `again` is set for a response that has turned out not to belong to a durable message."""
        try:
            if taken.kind == "request":
                return self._read_request(taken, large)
            return self._read_response(taken, large, again)
        except MalformedMessage as error:
            if error.responds_to is None or error.responds_to[0].twin == 0:
                self._reject(taken, error, error.reply_to, error.reference, error.sites)
                return None
            receiver, uid = error.responds_to
            problem = OtherError(f"the service's answer was unusable: {error}")
            if not again:
                self._add_dead_letter(taken, error, uid)
                self._journal.note(uid, "refused", code=error.code, why=str(error))
                failure = OutgoingResponse(uid, b"", receiver, None, 0, (problem.code, str(problem)))
                if self.durable is not None and self.durable.add_response(taken, failure, None):
                    return None
            if self.streams is not None:
                self.streams.sent.end(receiver, uid, problem.code, str(problem))
            return self._error_response(taken, receiver, uid, problem)

    def _read_request(self, taken: TakenItem, large: LargeDat | None) -> Outgoing | None:
        request = without_large(parse_request, taken, large)
        uid = request_uid(self._uid_key, taken.entry)
        if request.durability is not None:
            if self.durable is None:
                self._reject(
                    taken, BadRequest("durable messages are disabled"), request.reply_to or None, request.reference
                )
            else:
                self.durable.add_request(taken, uid, request, large)
            return None
        if _LOG.isEnabledFor(logging.DEBUG):
            event(
                _LOG,
                logging.DEBUG,
                "taken",
                uid=uid,
                ref=request.reference,
                command=request.command,
                destinations=list(request.destinations),
            )
        note_taken(self._journal, uid, taken, request, request.destinations or request.names[:1])
        try:
            if request.names and self._names is None:
                raise BadRequest("this gateway does not resolve site names: use twin ids in `dst`")
            check_command(request.command)
            self._check_size(len(request.payload) if large is None else large.payload_bytes)
            base = request_envelope(request, uid, request.now_s or taken.found_since_s or 0)
        except RmbError as error:
            if isinstance(error, RequestExpired) and taken.remembered:
                self._writer.acknowledge((taken.entry,))  # its deadline reports the open destinations
            elif isinstance(error, RequestExpired) and taken.found_since_s is not None:
                # An earlier run may have reported some destinations; the same deduplication keys prevent duplicates.
                for index, site in enumerate(request.labels):
                    self._report_error(request.reply_to, request.reference, error, f"told:{taken.entry}:{index}", site)
                self._reject(taken, error, None, None)
            else:
                self._reject(taken, error, request.reply_to, request.reference, request.labels)
            return None
        ttl_s, twins = base.expiration, request.destinations
        deadline_s = base.timestamp + ttl_s + GRACE_S
        waiting = PendingRequest(
            uid, request.reference, request.reply_to, ttl_s, twins, deadline_s, taken.entry, request.wants_json,
            request.command, request.stream,
        )  # fmt: skip
        return Outgoing(taken, request, base, large, waiting, range(len(twins)))

    def _read_response(self, taken: TakenItem, large: LargeDat | None, again: bool) -> Outgoing | None:
        response = without_large(parse_response, taken, large)
        self.on_response(response)
        if response.error is not None:
            large = None  # an error has no payload
        if not again and self.durable is not None and self.durable.add_response(taken, response, large):
            return None
        if self.streams is not None and self.streams.sent.owns(response):
            self.streams.sent.add(taken.entry, response if large is None else with_payload(response, large))
            return None
        receiver = response.destination.twin
        if _LOG.isEnabledFor(logging.DEBUG):
            event(_LOG, logging.DEBUG, "taken", uid=response.uid, destinations=[receiver])
        self._journal.note(
            response.uid,
            "reply-taken" if taken.found_since_s is None else "resumed",
            twin=receiver,
            err=response.error[0] if response.error else None,
        )
        try:
            envelope = response_envelope(response, once_id(self._uid_key, taken.entry, 0))
        except RmbError as error:
            self._reject(taken, error, None, None)
            return None
        return Outgoing(taken, None, envelope, large)

    def _check_size(self, payload_bytes: int) -> None:
        bytes_max = self._endpoint.message_bytes_max
        if payload_bytes > bytes_max:
            raise MessageTooLarge(
                f"payload of {payload_bytes} bytes is too large: relays carry at most {bytes_max} bytes"
            )

    def _send(self, plan: Outgoing, tracker: OutboxEntryTracker, index: int, hold: SendBarrier | None) -> None:
        envelope, request, signed, compress = plan.envelope, plan.request, False, False
        if request is None:
            twin = envelope.destination.twin
        else:
            if len(plan.indices) > 1:
                plan.shared = plan.shared or SharedPayload()
            if len(plan.indices) > 1 or plan.is_part:
                envelope = Envelope()
                envelope.CopyFrom(plan.envelope)
                envelope.uid = plan.uid
            envelope.destination.twin = twin = plan.twin(index)
            envelope.once = once_id(self._uid_key, plan.taken.entry, plan.first_index + index)
            signed, compress = request.signed, request.compress
        self._count(1, len(plan.taken.raw))
        arrived = partial(self._arrived, plan, tracker, index, envelope.uid, twin)
        failed, postponed = partial(self._failed, plan, tracker, index), partial(self._postponed, plan, index)
        self._endpoint.send(
            Draft(envelope, arrived, failed, plan.large, hold, postponed, plan.shared, signed, compress=compress)
        )

    def _arrived(
        self, plan: Outgoing, tracker: OutboxEntryTracker, index: int, uid: str, twin: int, reached: DeliveryState
    ) -> None:
        """Finish a successful send to `twin`, and record it in the event log.

        `reached` says how far the message got, such as into the receiver's mailbox. `tracker` counts the message's
        finished destinations. The outbox entry is deleted when all have finished.
        """
        self._journal.note(uid, str(reached), twin=twin)
        self._ended(plan, tracker, index)

    def _postponed(self, plan: Outgoing, index: int, error: RmbError) -> None:
        """Record that a relay makes an outgoing message wait.

        The message stays in the outbox and is retried. It no longer counts against the limit on messages in flight.
        """
        self._journal.note(plan.uid, "postponed", twin=plan.twin(index), why=str(error))
        self._release_capacity(plan, index)
        plan.postponed = plan.postponed or set()
        plan.postponed.add(index)

    def _failed(self, plan: Outgoing, tracker: OutboxEntryTracker, index: int, error: RmbError) -> None:
        twin = plan.twin(index)
        self._journal.note(plan.uid, "not-sent", twin=twin, code=error.code, why=str(error))
        if plan.waiting is not None:
            if isinstance(error, BadRequest):  # large payloads are validated late; same handling as a rejection
                self._add_dead_letter(plan.taken, error, plan.uid)
            self._report_destination_error(plan.waiting, twin, error)
        else:
            self._add_dead_letter(plan.taken, error, plan.envelope.uid)
            if isinstance(error, MessageTooLarge | BadRequest) and not plan.explains:
                receiver, uid = destination_of(plan.envelope), plan.envelope.uid
                problem = (
                    MessageTooLarge(f"the service's answer was too large: {error}")
                    if isinstance(error, MessageTooLarge)
                    else OtherError(f"the service's answer was unusable: {error}")
                )
                self._release_capacity(plan, index)
                self._send(self._error_response(plan.taken, receiver, uid, problem), tracker, index, None)
                return
        self._ended(plan, tracker, index)

    def _ended(self, plan: Outgoing, tracker: OutboxEntryTracker, index: int) -> None:
        self._release_capacity(plan, index)
        tracker.one_ended()

    def _release_capacity(self, plan: Outgoing, index: int) -> None:
        if plan.postponed is None or index not in plan.postponed:
            self._count(-1, -len(plan.taken.raw))

    def _count(self, entries: int, size_bytes: int) -> None:
        self._in_flight += entries
        self._in_flight_bytes += size_bytes
        if self._in_flight >= IN_FLIGHT_ENTRIES_MAX or self._in_flight_bytes >= IN_FLIGHT_BYTES_MAX:
            self._has_capacity.clear()
        elif entries < 0:
            self._has_capacity.set()

    def _reject(
        self,
        taken: TakenItem,
        error: RmbError,
        reply_to: str | None,
        reference: str | None,
        sites: Sequence[int | str] = (),
    ) -> None:
        if reply_to is not None:
            self._report_error(reply_to, reference, error, f"told:{taken.entry}", sites[0] if len(sites) == 1 else 0)
        uid = self._uid_of(taken)
        self._journal.note(uid, "refused", ref=reference, code=error.code, why=str(error))
        self._add_dead_letter(taken, error, uid)
        self._writer.acknowledge((taken.entry,))

    def _add_dead_letter(self, taken: TakenItem, error: RmbError, uid: str) -> None:
        self._writer.add_dead_letter(DeadLetter(taken.kind, taken.raw, str(error), uid))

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

    def _report_error(self, reply_to: str, reference: str | None, error: RmbError, mark: str, site: int | str) -> None:
        event(_LOG, logging.DEBUG, "told", list=reply_to, code=error.code, reason=str(error))
        value = with_destination(self._error_value(reference, error), site)
        self._writer.send_error(Delivery(reply_to, value, (mark,), TOLD_MARK_TTL_S))

    def _error_value(self, reference: str | None, error: RmbError) -> bytes:
        if isinstance(error, RefusedByRelay):
            return relay_error(reference, error.code, str(error), int(time.time()))
        return local_error(reference, error.code, str(error))

    def _error_response(self, taken: TakenItem, receiver: Address, uid: str, error: RmbError) -> Outgoing:
        """Build an error message that tells the remote caller why a local service's response cannot be sent."""
        envelope = Envelope(uid=uid, expiration=ERROR_LIFETIME_S, once=once_id(self._uid_key, taken.entry, 0))
        receiver.write_to(envelope.destination)
        envelope.error.code, envelope.error.message = error.code, str(error)
        return Outgoing(taken, None, envelope, explains=True)
