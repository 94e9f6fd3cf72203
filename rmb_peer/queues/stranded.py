"""Recognizes requests that lie in a live worker's lease list without its knowledge. No I/O.

A library that repeats BLMOVE after a lost reply strands the first request. That looks like a long job, so time alone
proves nothing. Neither does a wait or a newer request in the same slot, which two workers may share. A request is
retried only if a connection that waited for it broke as it came, and the slot waits again. Other signs are reported.

Of a blocked command, Redis shows only the total size of its arguments. So a slot counts as waiting only if there is a
connection of that size for every slot of a similar size, beyond those of other programs before the request came.
"""

import math
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from rmb_peer.queues.keys import GATEWAY_CLIENT_PREFIX, command_list
from rmb_peer.queues.leases import LeaseList

WAIT_S_MAX = 22
"""Seconds after which a blocked connection proves nothing, since its client may be gone. Workers wait for 20 s."""

SUSPECT_S = 40
"""Seconds after which the status reports a request whose slot has mostly seemed to want or hold another."""

DOUBT_S = 600
"""Seconds after which the status reports a request that may be either stranded or in progress."""

_WORD_BYTES = {"blmove": len("BLMOVERIGHTLEFT"), "brpoplpush": len("BRPOPLPUSH")}
_TIMEOUT_BYTES_MAX = len("20.0")
_LOOKS = 12
_ID_CHARS = 12
_SUSPICION_MAX = 3
_REUSED_S = 2
"""Least age of a connection at the start of its wait. A newer one may be `redis-cli`'s, which closes after a reply."""


@dataclass(slots=True)
class _Held:
    """A lease list's entries, and what is known since its oldest was first seen."""

    digests: list[bytes]
    since_s: float
    other_waiters: float
    has_broken: bool
    suspicion: int = 0
    waits_since_s: float = math.inf
    is_overtaken: bool = False


class StrandedRequests:
    """Compares successive looks at the lease lists.

    Attributes:
        doubtful: the lists whose oldest request may be stranded, with its `held_id`.
    """

    def __init__(self) -> None:
        self.doubtful: dict[LeaseList, str] = {}
        self._reused: list[dict[str, str]] = []
        self._held: dict[LeaseList, _Held] = {}
        self._maybe_shared: set[LeaseList] = set()
        self._earlier: deque[tuple[Counter[int], Counter[int]]] = deque(maxlen=_LOOKS)

    def look(
        self, lists: Mapping[LeaseList, list[bytes] | None], clients: list[dict[str, str]], now_s: float
    ) -> list[LeaseList]:
        """Return the lists whose oldest request is stranded.

        Args:
            lists: all lease lists with digests of their entries, the oldest first; `None` for those not to be judged.
            clients: the entries of CLIENT LIST for this database; none if that is denied.
            now_s: monotonic seconds.
        """
        slots = Counter(map(_size, lists))
        waiting = _waiters(client for client in clients if int(client.get("idle", 0)) <= WAIT_S_MAX)
        idle_now = Counter(_size(lease) for lease in lists if lists[lease] == [])
        blocked, open_ids = _waiters(clients), {client.get("id") for client in clients}
        broken = _waiters(client for client in self._reused if client.get("id") not in open_ids)
        self._reused = [one for one in clients if int(one.get("age", 0)) - int(one.get("idle", 0)) >= _REUSED_S]
        self._maybe_shared = {one for one in lists if one in self._maybe_shared or len(lists[one] or ()) > 1}
        before, self._held, stranded = self._held, {}, []
        for lease, digests in lists.items():
            if not digests:
                continue
            size, held = _size(lease), before.get(lease)
            if held is None or held.digests[0] != digests[0]:
                others = [max(0, waiters[size] - idle[size]) for waiters, idle in self._earlier]
                other_waiters = max(others) if len(others) > 1 else math.inf  # the first look is early
                held = _Held(digests, now_s, other_waiters, broken[size] > 0)
            similar = sum(slots[size + apart] for apart in range(1 - _TIMEOUT_BYTES_MAX, _TIMEOUT_BYTES_MAX))
            waits = waiting[size] >= similar + held.other_waiters
            held.waits_since_s = min(held.waits_since_s, now_s) if waits else math.inf
            held.is_overtaken |= not set(held.digests) <= set(digests)
            explained = idle_now[size] + min(held.other_waiters, similar - idle_now[size] - 1)
            is_suspect = not clients or len(digests) > 1 or blocked[size] > explained
            held.suspicion = min(_SUSPICION_MAX, max(0, held.suspicion + (1 if is_suspect else -1)))
            if held.has_broken and lease not in self._maybe_shared and now_s - held.waits_since_s > WAIT_S_MAX + 2:
                stranded.append(lease)  # and forget it: the same slot may take it again
            else:
                held.digests, self._held[lease] = digests, held
        self._earlier.append((blocked, idle_now))
        self.doubtful = {
            lease: held_id(held.digests[0])
            for lease, held in self._held.items()
            if held.is_overtaken or now_s - held.since_s >= (SUSPECT_S if held.suspicion > 1 else DOUBT_S)
        }
        return stranded


def held_id(digest: bytes) -> str:
    """Return the id of a leased request for `rmb-peer queues --requeue`."""
    return digest[:_ID_CHARS].decode()


def _waiters(clients: Iterable[dict[str, str]]) -> Counter[int]:
    """Count the connections that block in a move, under each size that their two keys can have."""
    return Counter(
        int(client.get("argv-mem", 0)) - _WORD_BYTES[client["cmd"]] - timeout_bytes
        for client in clients
        if client.get("cmd") in _WORD_BYTES and "b" in client.get("flags", "")
        if not client.get("name", "").startswith(GATEWAY_CLIENT_PREFIX)
        for timeout_bytes in range(1, _TIMEOUT_BYTES_MAX + 1)
    )


def _size(lease: LeaseList) -> int:
    return len((command_list(lease.command) + lease.list_name).encode())
