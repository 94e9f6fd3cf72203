"""Explanations of timeouts: where the local gateway last saw a request, according to its event journal.

The journal is written with a delay and may be turned off, so a timeout may remain without an explanation.
"""

import asyncio
import difflib
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from itertools import chain
from typing import Any

from rmb_peer.protocol.discovery import CommandList
from rmb_peer.protocol.site_names import is_site_label
from rmb_peer.queues import keys
from rmb_peer.queues.records.journal_chunks import NAMED_MAX, Event, events_about
from rmb_peer.sdk.errors import NoAnswer
from rmb_peer.store import exceptions
from rmb_peer.store.address import Command
from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import reason_of

READ_S_MAX = 0.5
"""Maximum seconds by which reading the journal delays a timeout error."""

REQUESTS_MAX = 100
"""Maximum number of requests of one batch of calls whose timeouts are explained."""

READS_PER_S_MAX = 10
"""Maximum number of journal searches per second and client, so that mass timeouts do not add to an overload."""

SITES_MAX = 10
"""Maximum number of silent sites that are asked."""

PAGE = 8
"""Number of batches of journal events that are read with one Redis command."""

AT_GATEWAY = "taken"
AT_RELAY = "stored-at-relay"
AT_PEER = "stored-at-peer"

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
            error.uid = event.uid
            error.last_seen = event.code
            error.last_seen_s = event.at_ms / 1000
            clock = time.strftime("%H:%M:%S", time.localtime(error.last_seen_s))
            error.explanation = _SENTENCES[event.code].format(time=clock, site=site)
        elif event.code == "postponed" and concerns and event.fields.get("offline"):
            error.explanation = f"{site} was offline, so the request waited in the local gateway"


def service_state(listed: CommandList, command: str) -> str | None:
    """Describe the service for `command` as far as a site's list of commands shows it. No I/O."""
    workers = {offered.command: offered.workers for offered in listed.commands}
    if command in workers:
        count = workers[command]
        if count is None:
            return None
        return f"`{command}` has {count} running worker(s) there" if count else f"no service is running `{command}`"
    if listed.truncated:
        return None
    # A service that only pops its list is invisible, so absence does not prove that none runs.
    similar = "".join(f" (did you mean `{name}`?)" for name in difflib.get_close_matches(command, workers, 1, 0.8))
    return f"no service there has announced `{command}`{similar}"


def add_finding(error: NoAnswer, listed: CommandList | None, command: str) -> None:
    """Append to an explanation what the site's list of commands shows now; `None` means that it is offline. No I/O."""
    finding: str | None = "a relay reports that the site is offline now"
    if listed is not None:
        finding = service_state(listed, command) if error.last_seen == AT_PEER else "the site is online now"
    if finding is not None:
        error.explanation = f"{error.explanation}; {finding}"


async def journal_pages(call: Callable[[Command], Awaitable[Any]], age_s: float) -> AsyncIterator[list[bytes]]:
    """Yield the journal's batches of the last `age_s` seconds, oldest first, a few at a time."""
    seconds, _ = await call(("TIME",))
    start = str(int((int(seconds) - age_s - 1) * 1000))
    while rows := await call(("XRANGE", keys.JOURNAL, start, "+", "COUNT", PAGE)):
        yield [chunk for _, (_, chunk, *_) in rows]
        start = "(" + rows[-1][0].decode()


def has_left(events: Sequence[Event]) -> bool:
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
        try:
            async with asyncio.timeout(READ_S_MAX):
                await self._read(events, began_s)
                found = await self._redis.call(("HMGET", keys.NAMES, *twins)) if twins else []
                names = {twin: name.decode(errors="replace") for twin, name in zip(twins, found, strict=True) if name}
        except exceptions.ConnectionError as failure:
            reason = reason_of(failure).rstrip(".")
            for error in chain(*errors.values()):
                error.explanation = f"Redis is unreachable ({reason}); the request may have been sent"
            return
        except exceptions.away():  # for example, this Redis user may not read the gateway's keys
            pass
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
        by_uid: dict[str, list[Event]] = {}
        async for chunks in journal_pages(self._redis.call, time.monotonic() - began_s):
            for chunk in chunks:
                if len(by_uid) < len(events):
                    taken = (event for event in events_about(chunk, list(events)) if event.code == AT_GATEWAY)
                    by_uid |= {event.uid: events.get(str(event.fields.get("ref")), []) for event in taken}
                for event in events_about(chunk, list(by_uid)):
                    by_uid.get(event.uid, []).append(event)
            if all(map(has_left, events.values())):
                return
