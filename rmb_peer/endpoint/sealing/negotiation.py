"""The request `rmb.prekey`, asked and answered, and the messages that wait for it (spec sealed 5).

It is seldom needed, since prekeys come with records and with messages. A sender asks when it has no valid prekey and
may not use format 1. A receiver asks for the key of an epoch whose prekey it has lost.
"""

import asyncio
import logging
import os
import time
from collections import deque
from collections.abc import Awaitable, Callable, Hashable

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.in_flight_limit import Allowance
from rmb_peer.endpoint.sealing.keyring import Contact, Keyring
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import FAIL_FAST, Envelope
from rmb_peer.protocol.errors import InvalidSignature, RmbError
from rmb_peer.protocol.sealed.epochs import ReceivingEpoch
from rmb_peer.runtime.logs import event, get_logger

PREKEY_COMMAND = "rmb.prekey"

QUESTION_UID_PREFIX = "rmb-prekey-"
"""Messages with such a uid wait for nothing, and we never sign one in format 1. So a signed answer in format 1 proves
that its sender knows no other."""

ANSWER_S_MAX = 10.0
"""Longest wait for an answer: well below the 40 s for which a relay lets us hold a message."""

LIFETIME_S = 660
"""Of question and answer, so that they pass between clocks that are ten minutes apart."""

LOCKED_MAX, LOCKED_BYTES_MAX = 512, 16 * 1024 * 1024
"""Arrivals that wait for the key of their epoch: half of a link's window, through which the answer has to come."""

LOCKED_OF_ONE_MAX = 256
"""Those of one sender."""

HELD_MAX, HELD_BYTES_MAX = 1024, 16 * 1024 * 1024
"""Answers that wait for a prekey. Strangers can cause them, so they get a quarter of what a gateway has under way."""

_LOG = get_logger("gateway")

Exchange = Callable[[Envelope, float], Awaitable[Arrival]]
"""Sends a request, and waits so many seconds for its response or error."""


class Negotiation:
    """The questions of one endpoint.

    Attributes:
        keyring: what they are about.
        held: by destination, what is done when the question to it has ended; each step is told what went wrong.
        locked: arrivals that wait for a key, and those behind them.
    """

    def __init__(
        self, keyring: Keyring, exchange: Exchange, connected: asyncio.Event, tasks: asyncio.TaskGroup
    ) -> None:
        """Set up; `connected` is set while a relay is."""
        self.keyring = keyring
        self.held: dict[Address, list[tuple[Callable[[str], None], int | None]]] = {}
        self.locked: dict[Hashable, deque[Arrival]] = {}
        self._exchange = exchange
        self._connected = connected
        self._tasks = tasks
        self._held_room = Allowance(HELD_MAX, HELD_BYTES_MAX)
        self._room = Allowance(LOCKED_MAX, LOCKED_BYTES_MAX)

    async def answer(self, request: Arrival) -> Answer:
        """Our signed prekey; or the key of the epoch whose id is the payload.

        Raises:
            ErrorAnswer: we have no such key for the asker.
        """
        self._learn(request)
        if not request.payload:
            return Answer(self.keyring.own.signed, lifetime_s=LIFETIME_S)
        if request.epoch is not None and request.envelope.uid.startswith(QUESTION_UID_PREFIX):
            key = self.keyring.sent_key(request.payload, request.source, request.epoch.sender)
            if key is not None:
                return Answer(key, lifetime_s=LIFETIME_S)
        raise ErrorAnswer(404, "no such epoch is known here")

    def ask_prekey(self, contact: Contact, then: Callable[[str], None], answer_bytes: int | None) -> None:
        """Ask, unless a question is under way; steps for one address are done in the order of the calls.

        Args:
            contact: who is asked.
            then: sends a message with what is known by then.
            answer_bytes: its size, unless it is a request.
        """
        if contact.address not in self.held:
            self.held[contact.address] = []
            self._tasks.create_task(self._ask_prekey(contact))
        has_room = answer_bytes is None or self._held_room.enter(answer_bytes)
        self.held[contact.address].append((then, answer_bytes if has_room else None))
        if not has_room:
            steps, self.held[contact.address] = self.held[contact.address], []
            self._release(steps, "too many messages wait for one")

    def _release(self, steps: list[tuple[Callable[[str], None], int | None]], trouble: str) -> None:
        for step, answer_bytes in steps:
            if answer_bytes is not None:
                self._held_room.leave(answer_bytes)
            step(trouble)

    async def _ask_prekey(self, contact: Contact) -> None:
        await self._connected.wait()
        answered, was_pinned = False, self.keyring.is_pinned(contact.address)
        try:
            answer = await self._ask(contact.address, b"", FAIL_FAST)
        except RmbError as error:
            trouble = str(error)
        else:
            answered, trouble = answer.epoch is not None, answer.envelope.error.message
            refused = answer.source == contact.address and answer.envelope.error.code == InvalidSignature.code
            if refused and not answered:
                trouble = "it speaks format 1 only"
                self.keyring.lift_pin(contact, int(time.time()))
        suspicious = contact.in_doubt and not answered
        self.keyring.asked(contact, int(time.time()), answered=answered)
        if was_pinned and not self.keyring.is_pinned(contact.address):
            event(_LOG, logging.WARNING, "a twin has gone back to format 1", twin=str(contact.address))
        elif suspicious:
            text = "a pinned twin sent format 1 and does not respond in format 2"
            advice = f"if it now runs another RMB implementation, set --legacy-twins {contact.address.twin}"
            event(_LOG, logging.WARNING, text, twin=str(contact.address), advice=advice)
        self._release(self.held.pop(contact.address), trouble)

    def unlock(self, arrival: Arrival, then: Callable[[Arrival], None]) -> None:
        """Pass an arrival on after earlier ones of its source, when its epoch has a key or there is no hope of one."""
        assert arrival.epoch is not None
        is_question = arrival.envelope.uid.startswith(QUESTION_UID_PREFIX)  # others may wait for this very one
        name = arrival.epoch if is_question else arrival.source
        lane = self.locked.get(name, ())
        waits = bool(lane) or arrival.epoch.cipher is None
        if not waits or len(lane) >= LOCKED_OF_ONE_MAX or not self._room.enter(arrival.size_bytes):
            then(arrival)
        elif lane:
            self.locked[name].append(arrival)
        else:
            self.locked[name] = deque([arrival])
            self._tasks.create_task(self._unlock(name, then))

    async def _unlock(self, name: Hashable, then: Callable[[Arrival], None]) -> None:
        lane, until_s = self.locked[name], time.monotonic() + ANSWER_S_MAX
        asked: set[ReceivingEpoch] = set()
        while lane:
            epoch = lane[0].epoch
            assert epoch is not None
            if epoch.cipher is None and epoch not in asked and time.monotonic() < until_s:
                asked.add(epoch)
                await self._ask_key(epoch)
            arrival = lane.popleft()
            self._room.leave(arrival.size_bytes)
            then(arrival)
        del self.locked[name]

    async def _ask_key(self, epoch: ReceivingEpoch) -> None:
        try:
            epoch.take_key((await self._ask(epoch.source, epoch.head.id, None)).payload)
        except RmbError as error:
            event(_LOG, logging.DEBUG, "the key of an epoch is lost", source=str(epoch.source), reason=str(error))

    async def _ask(self, whom: Address, payload: bytes, tags: str | None) -> Arrival:
        uid = QUESTION_UID_PREFIX + os.urandom(16).hex()
        request = Envelope(uid=uid, expiration=LIFETIME_S, tags=tags, plain=payload)
        request.request.command = PREKEY_COMMAND
        whom.write_to(request.destination)
        answer = await self._exchange(request, ANSWER_S_MAX)
        self._learn(answer)
        return answer

    def _learn(self, arrival: Arrival) -> None:
        """The prekey in a question or answer counts even if it looks older: its owner's clock may have gone back."""
        if (epoch := arrival.epoch) is not None:
            now_s = int(time.time())
            self.keyring.learn(self.keyring.contact(epoch.source, epoch.sender, now_s), epoch.head.sender, now_s)
