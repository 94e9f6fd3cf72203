"""The account that a twin id stands for when a message is accepted. A new registry may give the id to another one."""

import asyncio
import time
from collections.abc import Collection
from contextlib import suppress

from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.pb.durable_pb2 import Record
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.runtime.lru import Lru

LOOKUP_S_MAX = 1.0
"""Seconds for which new destinations are looked up in the registry, to learn their accounts or reject a typing error.

Other messages wait meanwhile. Without a result, the message is accepted.
"""

LOOKUPS_MAX = 64
KNOWN_S = 1.0
UNKNOWN_S = 10.0
"""Seconds for which a twin's account, or the lack of one, is cached."""

CACHED_MAX = 10_000


class Accounts:
    """The accounts that this gateway trusts: the pinned ones, which need no registry, or else the registry's."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._cached: Lru[int, tuple[bytes, float]] = Lru(CACHED_MAX)

    async def of(self, twins: Collection[int]) -> dict[int, bytes]:
        """Return each twin's account; an empty one for a twin that this gateway has never seen and cannot look up."""
        now_s = time.monotonic()
        found = {twin: one[0] for twin in twins if (one := self._cached.get(twin)) and now_s < one[1]}
        if missing := [twin for twin in twins if twin not in found]:
            read = await self._read(missing)
            for twin in missing:
                found[twin] = account = read.get(twin, b"")
                self._cached.put(twin, (account, now_s + (KNOWN_S if account else UNKNOWN_S)))
        return found

    async def record_of(self, twin: int) -> Twin | None:
        """Return a twin's current record; `None` if it is not available."""
        with suppress(RmbError, TimeoutError):
            async with asyncio.timeout(LOOKUP_S_MAX):
                return await self._registry.get(twin)
        return None

    async def _read(self, twins: list[int]) -> dict[int, bytes]:
        found = {}
        if (known := self._registry.known_twins()) is not None:
            with suppress(RmbError):
                found = {twin: pin.account for twin, pin in (await known.read(twins)).items()}
        others = [twin for twin in twins if twin not in found][:LOOKUPS_MAX]
        return found | {one.id: one.account for one in await asyncio.gather(*map(self.record_of, others)) if one}


def account_of(record: Record, default: bytes) -> bytes:
    """Return the account for which a message is meant; empty for any. `default` applies to a record of format 1."""
    return record.account if record.HasField("account") else default


def is_for_another(record: Record, default: bytes, twin: Twin) -> bool:
    """Return whether a message was accepted for another account than that of `twin`, or an earlier one of it."""
    account = account_of(record, default)
    return bool(account) and not twin.descends_from(account)


def another_account_text(record: Record, twin: int) -> str:
    """Return the reason why a message for which `is_for_another` holds is not sent."""
    reason = f"twin {twin} has another account than when the message was accepted"
    if not record.destination:
        return reason
    return f"{reason}: check whom {record.destination!r} stands for now before you send it again"
