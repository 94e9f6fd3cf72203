"""Repair of a registry host that serves an outdated twin record, for example after a restore from backup.

The client uploads the newest record that it has seen, so that revoked keys become invalid again without any action by
their owner. A record is signed by its twin, so anyone may submit it. A twin that the host does not have at all is not
uploaded: the operator may have deleted it.
"""

import logging
import time
from collections.abc import Callable
from http import HTTPStatus
from typing import TYPE_CHECKING

from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.hosts import RegistryHosts
from rmb_peer.registry.http import Reply
from rmb_peer.registry.pins import PINS_MAX, Pin
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

if TYPE_CHECKING:
    from rmb_peer.registry.known_twins import KnownTwins

RETRY_S = 60.0
"""Minimum seconds between two uploads of one twin's record to a registry that serves an outdated version.

Registry hosts limit the writes per address.
"""

_LOG = get_logger("registry")


class NewerRecords:
    """A cache of the newest signed twin records seen from one registry.

    If a server of that registry later returns an older record, as after a restore from backup, the cached one is
    uploaded to it.
    """

    def __init__(self, hosts: RegistryHosts, clock: Callable[[], float] = time.monotonic) -> None:
        self._hosts = hosts
        self._clock = clock
        self._records: Lru[int, SignedTwin] = Lru(PINS_MAX)
        self._retry_at: Lru[int, float] = Lru(PINS_MAX)

    async def note(self, record: SignedTwin, store: "KnownTwins | None") -> None:
        """Keep a verified twin record in memory and in `store`.

        If the registry later serves an older version, `send_back` uploads the kept record. Version 1 is not kept, since
        no version is older.
        """
        before = self._records.get(record.twin.id)
        if record.twin.version > 1 and (before is None or before.twin != record.twin):
            self._records.put(record.twin.id, record)
            if store is not None:
                await store.save_record(record)

    async def upload(self, record: SignedTwin) -> Reply:
        """Send a record that the registry has accepted before, and return the response."""
        body = record.with_prekey(b"").to_json()
        return await self._hosts.request("PUT", f"/twins/{record.twin.id}", query={"returned": "1"}, body=body)

    async def send_back(self, served: Twin, pin: Pin, store: "KnownTwins | None") -> SignedTwin | None:
        """Upload a twin's newer signed record to a registry server that returned an outdated one.

        Args:
            served: the record that the server returned.
            pin: the twin's account and the highest version that this client has seen; the upload must match both.
            store: persistent storage in which to look for the newer record if it is not in memory.

        Returns:
            the newer record if the server now has it or a later one, otherwise `None`.
        """
        is_current = served.account == pin.account and served.version >= pin.version  # a replaced root signs any
        if is_current or self._clock() < (self._retry_at.get(served.id) or 0):
            return None
        record = self._records.get(served.id)
        if store is not None and (record is None or Pin.of(record.twin) != pin):
            record = await store.saved_record(served.id)
        if record is None or Pin.of(record.twin) != pin or not record.twin.descends_from(served.account):
            return None
        self._retry_at.put(served.id, self._clock() + RETRY_S)
        facts = {"twin": served.id, "served": served.version, "sent": pin.version, "registry": self._hosts.base}
        try:
            reply = await self.upload(record)
        except RegistryUnavailable as error:
            reason = error.detail
        else:
            if reply.status in (HTTPStatus.OK, HTTPStatus.CREATED, HTTPStatus.CONFLICT):  # conflict: another was first
                event(_LOG, logging.WARNING, "sent a newer record back to the registry", **facts)
                return record
            reason = reply.error or f"status {reply.status}"
        event(_LOG, logging.WARNING, "the registry did not accept a newer record", reason=reason, **facts)
        return None
