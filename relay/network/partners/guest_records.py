"""The twin records of partners' sites. Each relay stores them itself, apart from its registry."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any

import orjson

from relay.registry.reader import read_stored
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.partner_facts import SHARED_MAX
from rmb_peer.protocol.directory.partners import Partners
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.sealed.prekeys import read_prekey, supersedes
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryUnavailable

RECORDS_MAX = 4 * SHARED_MAX
"""The number of a partner's records above which those without an entry are deleted. Half as many can have one."""


class GuestRecords:
    """The records of guests, including former ones: `Partners.may_cross` decides who may get them."""

    def __init__(self, redis: Store, partners: Partners) -> None:
        self._redis: Any = redis
        self._partners = partners

    async def signed(self, twin_id: int) -> SignedTwin | None:
        """Return a guest's record; `None` if the twin is no guest, or has not published one.

        Raises:
            RegistryUnavailable: this relay lacks the version that the directory announces.
        """
        if (guest := self._partners.guests.get(twin_id)) is None:
            return None
        record = (await self.stored(guest.partner, [twin_id])).get(twin_id)
        if record is not None and record.twin.descends_from(guest.account) and record.twin.version >= guest.record:
            return record
        if guest.record:
            label = self._partners.label(twin_id)
            raise RegistryUnavailable(f"this relay has not received the current record of {label} yet: try again")
        return None

    async def stored(self, partner: bytes, twin_ids: Collection[int]) -> dict[int, SignedTwin]:
        """Return those of a partner's records that are stored."""
        values = await answer_of(self._redis.hmget(keys.guests_key(partner), list(twin_ids))) if twin_ids else []
        found = (read_stored(value, twin_id) for twin_id, value in zip(twin_ids, values, strict=True))
        return {record.twin.id: record for record in found if record is not None}

    async def store(self, partner: bytes, records: Iterable[SignedTwin]) -> None:
        """Store results of `successor`. The directory may not list their sites yet."""
        if not (values := {record.twin.id: orjson.dumps(record.to_json()) for record in records}):
            return
        key = keys.guests_key(partner)
        partners = self._partners
        if (excess := await answer_of(self._redis.hlen(key)) + len(values) - RECORDS_MAX) > 0:
            stored = {*map(int, await answer_of(self._redis.hkeys(key)))}
            unlisted = stored - partners.guest_places.chosen.keys()
            displaced = unlisted & partners.guests.keys()  # the others may be about to get an entry
            if unused := displaced if len(displaced) >= excess else unlisted:
                await answer_of(self._redis.hdel(key, *unused))
        await answer_of(self._redis.hset(key, mapping=values))


def successor(record: SignedTwin, kept: SignedTwin | None, account: bytes, now_s: int) -> SignedTwin | None:
    """Return what to store of a received record, given the stored one; `None` if it has nothing newer.

    Raises:
        InvalidSignature: it is not a record of the site that joined with `account`.
    """
    twin = record.twin
    if kept is not None and not kept.twin.descends_from(account):
        kept = None
    if kept is None or twin.version > kept.twin.version:
        record.verify()
        if not twin.descends_from(account) or not (kept is None or twin.descends_from(kept.twin.account)):
            raise InvalidSignature("it does not descend from the site's account")
    else:
        record = kept
    known = b"" if kept is None else kept.twin.prekey
    record = record.with_prekey(prekey := _later_prekey(record.twin, known, twin.prekey, now_s))
    return None if kept is not None and (record.twin, prekey) == (kept.twin, known) else record


def _later_prekey(twin: Twin, known: bytes, received: bytes, now_s: int) -> bytes:
    best = None
    for signed in dict.fromkeys((known, received)):
        with suppress(InvalidSignature):
            prekey = read_prekey(signed, twin, None, now_s)
            if best is None or supersedes(prekey, best[0], now_s):
                best = prekey, signed
    return b"" if best is None else best[1]
