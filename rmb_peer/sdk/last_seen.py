"""Explanations of timeouts: where the local gateway last saw a request, according to its event journal.

The journal is written with a delay and may be turned off, so a timeout may remain without an explanation.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Mapping, Sequence

from rmb_peer.protocol.site_names import is_site_label
from rmb_peer.queues import keys
from rmb_peer.queues.journal import NAMED_MAX
from rmb_peer.queues.journal_chunks import Event, events_about
from rmb_peer.sdk.errors import NoAnswer
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import AWAY

READ_S_MAX = 0.5
"""Maximum seconds by which reading the journal delays a timeout error."""

REQUESTS_MAX = 100
"""Maximum number of requests of one batch of calls whose timeouts are explained."""

READS_PER_S_MAX = 10
"""Maximum number of journal searches per second and client, so that mass timeouts do not add to an overload."""

PAGE = 8
"""Number of batches of journal events that are read with one Redis command."""

AT_GATEWAY, AT_RELAY, AT_PEER = "taken", "stored-at-relay", "stored-at-peer"

_SENTENCES = {
    AT_GATEWAY: "last seen in the local gateway at {time}; no relay is known to have accepted it",
    "read-by-relay": "a relay read it at {time}; that relay does not report deliveries",
    AT_RELAY: "a relay accepted it at {time}; no delivery to {site} was confirmed",
    AT_PEER: "delivered to {site} at {time}, but no response arrived",
}


def explain(error: NoAnswer, events: Sequence[Event], site: str) -> None:
    """Record in a timeout error how far its request got. No I/O.

    Args:
        error: the timeout for one destination.
        events: the request's journal events, oldest first.
        site: what to call the destination.
    """
    for event in events:
        concerns = error.name is not None or event.fields.get("twin") == error.twin
        if event.code == AT_GATEWAY or (event.code in _SENTENCES and concerns):
            error.uid, error.last_seen, error.last_seen_s = event.uid, event.code, event.at_ms / 1000
            clock = time.strftime("%H:%M:%S", time.localtime(error.last_seen_s))
            error.explanation = _SENTENCES[event.code].format(time=clock, site=site)


def _has_left(events: Sequence[Event]) -> bool:
    """Return whether a request's events show that a relay has confirmed the copies for all its destinations."""
    destinations = events[0].fields.get("dst") if events else None
    confirmed = {event.fields.get("twin") for event in events if event.code in _SENTENCES and event.code != AT_GATEWAY}
    return isinstance(destinations, list) and len(destinations) <= min(len(confirmed), NAMED_MAX)


class TimeoutExplainer:
    """A reader of a gateway's journal that adds explanations to timeout errors."""

    def __init__(self, redis: StoreClient) -> None:
        self._redis = redis
        self._second = -math.inf
        self._reads = 0

    async def explain(self, errors: Mapping[str, Sequence[NoAnswer]], began_s: float) -> None:
        """Explain timeouts as far as the limits and Redis allow.

        Args:
            errors: the timeout errors by the `ref` of their request.
            began_s: monotonic time at which the requests were pushed.
        """
        if not self._may_read():
            return
        events: dict[str, list[Event]] = {reference: [] for reference in list(errors)[:REQUESTS_MAX]}
        twins = list({error.twin for reference in events for error in errors[reference] if error.twin})
        names: dict[int | None, str] = {}
        with contextlib.suppress(*AWAY):  # for example, this Redis user may not read the gateway's keys
            async with asyncio.timeout(READ_S_MAX):
                await self._read(events, began_s)
                found = await self._redis.call(("HMGET", keys.NAMES, *twins)) if twins else []
                names = {twin: name.decode(errors="replace") for twin, name in zip(twins, found, strict=True) if name}
        for reference, own in events.items():
            for error in errors[reference]:
                name = error.name or names.get(error.twin)
                explain(error, own, name if name and is_site_label(name) else f"twin {error.twin}")

    def _may_read(self) -> bool:
        second = time.monotonic() // 1
        self._reads = self._reads + 1 if second == self._second else 1
        self._second = second
        return self._reads <= READS_PER_S_MAX

    async def _read(self, events: dict[str, list[Event]], began_s: float) -> None:
        """Append the journal events since `began_s` to the list of their request's `ref` in `events`.

        Reading stops when a relay has confirmed every copy of every request, because no later step is reported.
        """
        seconds, _ = await self._redis.call(("TIME",))
        start = str(int((int(seconds) - (time.monotonic() - began_s) - 1) * 1000))
        by_uid: dict[str, list[Event]] = {}
        while rows := await self._redis.call(("XRANGE", keys.JOURNAL, start, "+", "COUNT", PAGE)):
            for _, (_, chunk, *_) in rows:
                if len(by_uid) < len(events):
                    taken = (event for event in events_about(chunk, list(events)) if event.code == AT_GATEWAY)
                    by_uid |= {event.uid: events.get(str(event.fields.get("ref")), []) for event in taken}
                for event in events_about(chunk, list(by_uid)):
                    by_uid.get(event.uid, []).append(event)
            if all(map(_has_left, events.values())):
                return
            start = "(" + rows[-1][0].decode()
