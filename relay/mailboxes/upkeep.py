"""Incremental scanning of all mailboxes in Redis, and repair of their counters.

One step examines a few hundred keys in three round trips, or reads one page of one mailbox.
`janitor` schedules the steps.
"""

from collections.abc import AsyncIterator, Collection, Mapping
from dataclasses import dataclass
from typing import Any

from redis.exceptions import NoScriptError

from relay.mailboxes.base import PAGE_BYTES_MAX, PAGE_ENTRIES_MAX, StorageUsage, StoredEnvelope
from relay.mailboxes.layout import Layout
from relay.mailboxes.scripts import CHECK, FIELD, SET_SUMS, SETTLE, WALK, read_id
from relay.store.client import Store, is_cluster, says_no
from relay.store.keys import (
    STORED,
    mailbox_field,
    owner_of_field,
    owner_of_mailbox,
    stored_key,
    twin_of_stored,
)
from rmb_peer.protocol.address import Address
from rmb_peer.store.slots import Node

SCAN_KEYS = 200
"""Number of Redis keys that one SCAN call examines in the search for mailboxes.

Such a call takes well under a millisecond.
"""

CHECK_MAILBOXES = 100
"""Number of mailboxes whose entry and byte counters one Lua script call checks; this takes about a millisecond."""


@dataclass(frozen=True, slots=True)
class ScanPage:
    """One page of a mailbox scan.

    Attributes:
        entries: the well-formed entries; malformed ones are deleted when the session reads them.
        seen: the number of entries read, including malformed ones.
        ended: whether the scan is over: no entry is left, or another program changed the mailbox meanwhile.
    """

    entries: list[StoredEnvelope]
    seen: int
    ended: bool


class Upkeep:
    """Maintenance operations on all mailboxes and their counters. Any method may raise redis-py's exceptions."""

    def __init__(self, client: Store) -> None:
        """Register the maintenance scripts with `client`, which the caller closes."""
        self._client: Any = client  # the plain and cluster clients have needlessly different types
        self._layout = Layout(cluster=is_cluster(client))
        self._check = self._client.register_script(CHECK)
        self._walk = self._client.register_script(WALK)
        self._settle = self._client.register_script(SETTLE)
        self._set_sums = self._client.register_script(SET_SUMS)

    @property
    def keeps_sums(self) -> bool:
        """Whether the total count and size of stored envelopes are updated on every write; false on a Redis cluster.

        On a cluster they are updated with a delay; see `cluster_janitor`.
        """
        return not self._layout.cluster

    async def sums(self) -> StorageUsage:
        """Return the number and size of the envelopes in all mailboxes, as recorded in Redis counters, without
        recounting.
        """
        count, size = await self._client.hmget(STORED, "n", "b")
        return StorageUsage(int(count or 0), int(size or 0))

    async def correct_sums(self, believed: StorageUsage, counted: StorageUsage) -> bool:
        """Correct the totals in Redis for the number and size of stored envelopes; return whether they were written.

        This is a compare-and-set. The totals are set to `counted` only if they still equal the old values, `believed`.
        """
        arguments = [believed.count, believed.bytes, counted.count, counted.bytes]
        return bool(await self._set_sums(keys=[STORED], args=arguments))

    async def twins(self) -> AsyncIterator[tuple[dict[int, set[Address]], StorageUsage]]:
        """Find every mailbox by iterating over all Redis keys with SCAN.

        Yields:
            a pair for each SCAN call. The first item maps twins to their mailboxes, including mailboxes that appear
            only in a twin's usage counters. The second item is the number and size of envelopes according to those
            counters. A twin may be counted twice if Redis rehashes during the scan.
        """
        async for keys in self._keys_by_step():
            found: dict[int, set[Address]] = {}
            counted: list[int] = []
            pipe = self._client.pipeline(transaction=False)
            for key in keys:
                if (owner := owner_of_mailbox(key)) is not None:
                    found.setdefault(owner.twin, set()).add(owner)
                elif (twin := twin_of_stored(key)) is not None:
                    counted.append(twin)
                    pipe.hgetall(key)
            count = size = 0
            for twin, fields in zip(counted, await pipe.execute(raise_on_error=False), strict=True):
                if isinstance(fields, Exception):
                    if says_no(fields):
                        continue  # another program stored something else there
                    raise fields
                owners = (owner_of_field(twin, field) for field in fields)
                found.setdefault(twin, set()).update(owner for owner in owners if owner is not None)
                total = fields.get(b"t", b"0 0 0").split(b" ")
                count = count + int(total[0])
                size = size + int(total[1])
            yield found, StorageUsage(count, size)

    async def _keys_by_step(self) -> AsyncIterator[list[bytes]]:
        if not self._layout.cluster:
            cursor, keys = await self._client.scan(0, count=SCAN_KEYS)
            yield keys
            while cursor:
                cursor, keys = await self._client.scan(cursor, count=SCAN_KEYS)
                yield keys
            return
        for node in await self._client.routed.topology.primaries():
            async for keys in self._keys_of_shard(node):
                yield keys

    async def _keys_of_shard(self, node: Node) -> AsyncIterator[list[bytes]]:
        cursor = b"0"
        while True:
            cursor, keys = await self._client.routed.client(node).call(("SCAN", cursor, "COUNT", SCAN_KEYS))
            yield keys
            if cursor == b"0":
                return

    async def mailboxes_of(self, twin: int) -> set[Address]:
        """Return the addresses of the twin's mailboxes, as listed in its Redis hash of per-mailbox storage counters."""
        owners = (owner_of_field(twin, field) for field in await self._client.hkeys(stored_key(twin)))
        return {owner for owner in owners if owner is not None}

    async def check_all(self, twins: Mapping[int, Collection[Address]], now_s: int) -> list[Address]:
        """Repair the counts of these twins' mailboxes in one round trip; return those due for an expiry scan."""
        calls: list[tuple[list[Address], list[str], list[str | int]]] = []
        pipe = self._client.pipeline(transaction=False)
        for twin, mailboxes in twins.items():
            owners = sorted(mailboxes, key=str)
            for start in range(0, len(owners), CHECK_MAILBOXES):
                part = owners[start : start + CHECK_MAILBOXES]
                keys = [self._layout.sums(twin), stored_key(twin), *(self._layout.mailbox(owner) for owner in part)]
                arguments: list[str | int] = [now_s, *map(mailbox_field, part)]
                calls.append((part, keys, arguments))
                pipe.evalsha(self._check.sha, len(keys), *keys, *arguments)
        due: list[Address] = []
        for (part, keys, arguments), reply in zip(calls, await pipe.execute(raise_on_error=False), strict=True):
            numbers = await self._check(keys=keys, args=arguments) if isinstance(reply, NoScriptError) else reply
            if isinstance(numbers, Exception):
                raise numbers
            due += [part[number - 1] for number in numbers]
        return due

    async def walk(self, owner: Address, begin_until_s: int | None) -> ScanPage:
        """Read the next page of a mailbox during a scan for expired entries, and recount its entries and bytes.

        Args:
            owner: the mailbox's session.
            begin_until_s: `None` continues the current scan. A Unix time starts a new scan, and marks the mailbox as
                needing no further scan until that time.
        """
        begin = "" if begin_until_s is None else str(begin_until_s)
        arguments: list[str | int] = [mailbox_field(owner), begin, PAGE_ENTRIES_MAX, PAGE_BYTES_MAX]
        ended, page = await self._walk(keys=self._keys(owner), args=arguments)
        entries = [
            StoredEnvelope(read_id(each), fields[1]) for each, fields in page if len(fields) == 2 and fields[0] == FIELD
        ]
        return ScanPage(entries, len(page), bool(ended))

    async def settle(self, owner: Address, again_s: int) -> None:
        """Finish scanning a mailbox for expired entries, and record `again_s` as the Unix time of the next scan."""
        await self._settle(keys=self._keys(owner), args=[mailbox_field(owner), again_s])

    def _keys(self, owner: Address) -> list[str]:
        return [self._layout.sums(owner.twin), self._layout.mailbox(owner), stored_key(owner.twin)]
