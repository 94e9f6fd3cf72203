"""Client and server of the `rmb.prekey` request, and the queues of messages that wait for it (spec sealed 5).

The request is rare, since prekeys come with registry records and messages. A sender uses it when it has no valid prekey
and may not use format 1. A receiver uses it to get the key of an epoch whose prekey it has lost.
"""

import asyncio
import logging
import os
import time
from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from typing import Self

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.endpoint.sealing.keyring import Contact, Keyring
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.causes import Cause, relay_cause
from rmb_peer.protocol.errors import InvalidSignature, RmbError
from rmb_peer.protocol.forgery import safe_uid
from rmb_peer.protocol.names import FAIL_FAST
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.sealed.epochs import ReceivingEpoch
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.runtime.logs import event, get_logger

PREKEY_COMMAND = "rmb.prekey"

QUESTION_UID_PREFIX = "rmb-prekey-"
"""The prefix of the correlation id (uid) of `rmb.prekey` requests and their responses.

These requests fetch a missing key from a peer. They and their responses never wait for a prekey themselves. This
implementation never signs such a message in format 1. A signed format 1 response therefore proves that the peer lacks
format 2.
"""

ANSWER_S_MAX = 10.0
"""Seconds to wait for the response to a request for a peer's format 2 key; well below the 40 s for which a relay lets a
message stay unacknowledged.
"""

LIFETIME_S = 660
"""Lifetime of prekey requests and responses; tolerates ten minutes of clock skew."""

LOCKED_MAX = 512
LOCKED_BYTES_MAX = 16 * 1024 * 1024
"""Limits on the number and bytes of received messages that wait for a missing decryption key.

The key is fetched from the sender. The limits are half of what a relay connection may have unacknowledged, so that the
response with the key can still arrive.
"""

LOCKED_OF_ONE_MAX = 256
"""Maximum received messages from one sender that are queued while their missing decryption key is fetched."""

HELD_MAX = 1024
HELD_BYTES_MAX = 16 * 1024 * 1024
"""Limits on the number and bytes of outgoing responses that wait for their receiver's prekey.

Untrusted peers can cause such responses, so they get only a quarter of a gateway's in-flight limit.
"""

_LOG = get_logger("gateway")

Exchange = Callable[[Envelope, float], Awaitable[Arrival]]
"""A function that sends a request and returns its response or error, with a timeout in seconds."""


class PrekeyFailure(str):
    """The text of a failed prekey request, with its cause."""

    __slots__ = ("cause",)
    cause: Cause

    def __new__(cls, text: str = "", cause: Cause = Cause.OTHER) -> Self:
        failure = super().__new__(cls, text)
        failure.cause = cause
        return failure


class Negotiation:
    """An endpoint's prekey exchange: requests missing keys from peers and serves their requests.

    Attributes:
        keyring: this twin's format 2 keys, and what it remembers of its peers' keys.
        held: for each destination, the callbacks that send waiting messages once its prekey request finishes; each
            receives the failure reason, if any.
        locked: received messages that wait for an epoch key, and those queued behind them.
    """

    def __init__(
        self,
        keyring: Keyring,
        exchange: Exchange,
        connected: asyncio.Event,
        tasks: asyncio.TaskGroup,
        share: ShareOf = share_of,
    ) -> None:
        """Create the component that requests missing format 2 keys from peers and answers their requests for our keys.

        `exchange` sends a request and returns its response. `connected` is set while a relay is connected.
        """
        self.keyring = keyring
        self.held: dict[Address, list[tuple[Callable[[PrekeyFailure], None], int | None]]] = {}
        self.locked: dict[Hashable, deque[Arrival]] = {}
        self._exchange = exchange
        self._connected = connected
        self._tasks = tasks
        self._held_limit = InFlightLimit(HELD_MAX, HELD_BYTES_MAX, share)
        self._locked_limit = InFlightLimit(LOCKED_MAX, LOCKED_BYTES_MAX, share)

    async def answer(self, request: Arrival) -> Answer:
        """Respond to a peer's `rmb.prekey` request with this twin's signed prekey.

        If the request's payload is an epoch id, respond instead with the key of that epoch, which the peer needs to
        decrypt messages from this twin.

        Raises:
            ErrorAnswer: there is no such epoch key for this caller.
        """
        self._learn(request)
        if not request.payload:
            return Answer(self.keyring.own.signed, lifetime_s=LIFETIME_S)
        if request.epoch is not None and request.envelope.uid.startswith(QUESTION_UID_PREFIX):
            key = self.keyring.sent_key(request.payload, request.source, request.epoch.sender)
            if key is not None:
                return Answer(key, lifetime_s=LIFETIME_S)
        raise ErrorAnswer(404, "no such epoch is known here")

    def ask_prekey(self, contact: Contact, then: Callable[[PrekeyFailure], None], answer_bytes: int | None) -> None:
        """Request a peer's prekey (its daily format 2 public key), and call `then` when the request ends.

        A request that is already in flight is reused. Callbacks for the same peer run in the order in which they were
        passed.

        Args:
            contact: the peer to query.
            then: sends the outgoing message that needs the prekey; receives the failure reason, if any.
            answer_bytes: the size of that message if it is a response; `None` if it is a request.
        """
        if contact.address not in self.held:
            self.held[contact.address] = []
            self._tasks.create_task(self._ask_prekey(contact))
        has_capacity = answer_bytes is None or self._held_limit.enter(answer_bytes, sender=contact.address.twin)
        self.held[contact.address].append((then, answer_bytes if has_capacity else None))
        if not has_capacity:
            steps, self.held[contact.address] = self.held[contact.address], []
            self._release(contact.address.twin, steps, PrekeyFailure("too many messages are waiting for a prekey"))

    def _release(
        self, twin: int, steps: list[tuple[Callable[[PrekeyFailure], None], int | None]], trouble: PrekeyFailure
    ) -> None:
        for step, answer_bytes in steps:
            if answer_bytes is not None:
                self._held_limit.leave(answer_bytes, sender=twin)
            step(trouble)

    async def _ask_prekey(self, contact: Contact) -> None:
        await self._connected.wait()
        answered = False
        was_pinned = self.keyring.is_pinned(contact.address)
        try:
            answer = await self._request(contact.address, b"", FAIL_FAST)
        except RmbError as error:
            trouble = PrekeyFailure(str(error), error.cause)
        else:
            answered = answer.epoch is not None
            text = answer.envelope.error.message
            trouble = PrekeyFailure(text, Cause.OTHER if answer.source.twin else relay_cause(text))
            refused = answer.source == contact.address and answer.envelope.error.code == InvalidSignature.code
            if refused and not answered:
                trouble = PrekeyFailure("it supports only format 1")
                self.keyring.lift_pin(contact, int(time.time()))
        suspicious = contact.in_doubt and not answered
        self.keyring.asked(contact, int(time.time()), answered=answered)
        if was_pinned and not self.keyring.is_pinned(contact.address):
            event(_LOG, logging.WARNING, "a twin has gone back to format 1", twin=str(contact.address))
        elif suspicious:
            text = "a pinned twin sent format 1 and does not respond in format 2"
            advice = f"if it now runs another RMB implementation, set --legacy-twins {contact.address.twin}"
            event(_LOG, logging.WARNING, text, twin=str(contact.address), advice=advice)
        self._release(contact.address.twin, self.held.pop(contact.address), trouble)

    def unlock(self, arrival: Arrival, then: Callable[[Arrival], None]) -> None:
        """Pass a received message to `then` once its decryption key is available. A missing key is fetched from the
        sender.

        Messages from one sender stay in order. `then` is also called if the key cannot be obtained, or if too many
        messages are already waiting for keys.
        """
        assert arrival.epoch is not None
        is_prekey_message = arrival.envelope.uid.startswith(
            QUESTION_UID_PREFIX
        )  # others may be waiting for this message
        name = arrival.epoch if is_prekey_message else arrival.source
        lane = self.locked.get(name, ())
        waits = bool(lane) or arrival.epoch.cipher is None
        may_wait = waits and len(lane) < LOCKED_OF_ONE_MAX
        if not may_wait or not self._locked_limit.enter(arrival.size_bytes, sender=arrival.source.twin):
            then(arrival)
        elif lane:
            self.locked[name].append(arrival)
        else:
            self.locked[name] = deque([arrival])
            self._tasks.create_task(self._unlock(name, then))

    async def _unlock(self, name: Hashable, then: Callable[[Arrival], None]) -> None:
        lane = self.locked[name]
        until_s = time.monotonic() + ANSWER_S_MAX
        asked: set[ReceivingEpoch] = set()
        while lane:
            epoch = lane[0].epoch
            assert epoch is not None
            if epoch.cipher is None and epoch not in asked and time.monotonic() < until_s:
                asked.add(epoch)
                await self._ask_key(epoch)
            arrival = lane.popleft()
            self._locked_limit.leave(arrival.size_bytes, sender=arrival.source.twin)
            then(arrival)
        del self.locked[name]

    async def _ask_key(self, epoch: ReceivingEpoch) -> None:
        try:
            epoch.take_key((await self._request(epoch.source, epoch.head.id, None)).payload)
        except RmbError as error:
            event(_LOG, logging.DEBUG, "the key of an epoch is lost", source=str(epoch.source), reason=str(error))

    async def _request(self, whom: Address, payload: bytes, tags: str | None) -> Arrival:
        uid = safe_uid(QUESTION_UID_PREFIX, os.urandom(16))
        request = Envelope(uid=uid, expiration=LIFETIME_S, tags=tags, plain=payload)
        request.request.command = PREKEY_COMMAND
        whom.write_to(request.destination)
        answer = await self._exchange(request, ANSWER_S_MAX)
        self._learn(answer)
        return answer

    def _learn(self, arrival: Arrival) -> None:
        """Store the sender's prekey from a received `rmb.prekey` request or response.

        Future messages to that peer are encrypted to this prekey. It is stored even if its date is earlier than that of
        the known prekey, because the peer's clock may have been set back.
        """
        if (epoch := arrival.epoch) is not None:
            now_s = int(time.time())
            self.keyring.learn(self.keyring.contact(epoch.source, epoch.sender, now_s), epoch.head.sender, now_s)
