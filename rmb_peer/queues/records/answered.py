"""Packs the records of answered requests, which are needed only if a service responds again.

Records are grouped by the first two characters of their uid, so a lookup reads a 256th of the packs and needs no index.
Packing only saves memory: a record that is left out, for example by a restart, expires under its own key.
"""

import asyncio
import zlib
from collections import defaultdict
from collections.abc import Sequence
from operator import attrgetter

import orjson

from rmb_peer.queues import keys
from rmb_peer.queues.base import DamagedRecord, PendingRequest
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.records.marks import digests_and_names
from rmb_peer.queues.scripts import lua
from rmb_peer.runtime.concurrency.sweeper import Sweeper
from rmb_peer.store.address import Command
from rmb_peer.store.script import Script

PACK_RECORDS = 64
"""Records in a pack. On average, 256 times half as many wait for theirs, in about two megabytes of Redis."""

TEXT_CHARS_MAX = 256
"""Combined length of `ret` and `ref` above which a record is not packed, since it would slow down the lookups."""

LOOKUPS_MAX = 16
"""Lookups in one script call. They block Redis for a few milliseconds if it has a million packed records."""

_FIELDS = ("reference", "reply_to", "ttl_s", "destinations", "wants_json", "command", "written", "member", "expected")
_row_of = attrgetter(*_FIELDS)
_PACK = Script(lua("answered_pack.lua"), [keys.PROBE])
_FIND = Script(lua("find_answered.lua"), [])


class AnsweredRecords:
    """The writer and reader of the packs under `keys.ANSWERED_PREFIX`."""

    def __init__(self, store: RetryingStore) -> None:
        self._store = store
        self._groups: defaultdict[str, dict[str, tuple[PendingRequest, str]]] = defaultdict(dict)
        self._complete: list[Command] = []
        self._sweeper = Sweeper.when_idle(self._groups.clear)  # the keys of unpacked records expire in Redis

    def add(self, request: PendingRequest, mark: str) -> None:
        """Note that the only destination of a request has responded. The response's `mark` is packed too."""
        if request.stream or len(request.reply_to) + len(request.reference or "") > TEXT_CHARS_MAX:
            return
        group = self._groups[request.uid[:2]]
        group[request.uid] = request, mark
        self._sweeper.touch()
        if len(group) == PACK_RECORDS:
            requests, marks = zip(*group.values(), strict=True)
            rows = orjson.dumps(list(map(_row_of, requests)))
            (digests, _) = digests_and_names(marks)
            self._complete.append((zlib.compress(rows, 1), "".join(digests), *group))
            group.clear()

    async def write(self) -> None:
        """Store the complete packs, and delete the keys of their records."""
        packs, self._complete = self._complete, []
        if packs:
            await asyncio.gather(*(self._store.run(_PACK, pack) for pack in packs))

    async def find(self, uids: Sequence[str]) -> dict[str, PendingRequest | DamagedRecord]:
        """Return the packed records of these uids, unless they have expired."""
        records = {}
        for at in range(0, len(uids), LOOKUPS_MAX):
            some = tuple(uids[at : at + LOOKUPS_MAX])
            for uid, found in zip(some, await self._store.run(_FIND, some), strict=True):
                if found:
                    records[uid] = _unpacked(uid, found[0], found[1])
        return records


def _unpacked(uid: str, position: int, compressed: bytes) -> PendingRequest | DamagedRecord:
    try:
        fields = dict(zip(_FIELDS, orjson.loads(zlib.decompress(compressed))[position], strict=True))
    except zlib.error:  # zlib has a checksum
        return DamagedRecord(compressed)
    return PendingRequest(uid, destinations=tuple(fields.pop("destinations")), **fields)
