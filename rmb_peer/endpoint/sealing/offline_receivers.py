"""Holds requests that cannot be sealed yet: their receiver is offline and has no prekey, as after a change of keys."""

import asyncio
import time
from collections.abc import Callable

from rmb_peer.endpoint.drafts import Sending
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.endpoint.sealing.keyring import Contact
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.causes import Cause
from rmb_peer.protocol.envelope import has_fail_fast
from rmb_peer.protocol.errors import CannotEncrypt

WAITING_MAX = 10_000
WAITING_BYTES_MAX = 32 * 1024 * 1024

PAUSE_S_MIN = 1.0
PAUSE_S_MAX = 30.0
"""Between these limits, the pause before the next attempt is a quarter of the oldest request's age."""


class OfflineReceivers:
    """Passes waiting requests to `retry` from time to time, in their order per receiver.

    Attributes:
        paused: the requests that are between two attempts.
        sizes: the payload bytes of these, and of those in an attempt.
    """

    def __init__(self, retry: Callable[[Sending, Contact], None], tasks: asyncio.TaskGroup) -> None:
        self.paused: dict[Address, list[Sending]] = {}
        self.sizes: dict[Sending, int] = {}
        self._retry = retry
        self._tasks = tasks
        self._limit = InFlightLimit(WAITING_MAX, WAITING_BYTES_MAX)

    def hold(self, item: Sending, contact: Contact) -> bool:
        """Keep a message for another attempt. Return false if it may not wait, has expired, or finds no room."""
        message = item.message
        age_s = time.time() - message.timestamp
        if (
            not item.is_patient
            or message.kind != "request"
            or has_fail_fast(message.tags or "")
            or age_s >= message.expiration
        ):
            return False
        if item not in self.sizes:
            if not self._limit.enter(item.payload_bytes, sender=contact.address.twin):
                return False
            self.sizes[item] = item.payload_bytes
            reason = f"twin {contact.address} is offline, and no prekey of it is known"
            item.postponed(CannotEncrypt(reason, Cause.OFFLINE))
        if contact.address not in self.paused:
            self.paused[contact.address] = []
            self._tasks.create_task(self._resume_after(min(max(age_s / 4, PAUSE_S_MIN), PAUSE_S_MAX), contact))
        self.paused[contact.address].append(item)
        return True

    def resume(self, contact: Contact) -> None:
        """Retry the requests for one receiver now."""
        for item in self.paused.pop(contact.address, ()):
            self._retry(item, contact)

    def forget(self, item: Sending) -> None:
        """Free the room of a request in `sizes`, which is now sent or has failed."""
        self._limit.leave(self.sizes.pop(item), sender=item.message.destination.twin)

    async def _resume_after(self, pause_s: float, contact: Contact) -> None:
        waiting = self.paused.get(contact.address)
        await asyncio.sleep(pause_s)
        if self.paused.get(contact.address) is waiting:  # otherwise a later pause has its own task
            self.resume(contact)
