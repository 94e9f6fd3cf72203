"""Explains a gateway's timeout errors as `rmb-peer call` explains its own: from the journal, and by asking the site."""

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gateway.builtin_commands.peers import is_offline
from rmb_peer.gateway.sending.deadlines import EVERY_S, GRACE_S
from rmb_peer.protocol.discovery import COMMANDS_COMMAND, CommandList, read_commands
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.names import FAIL_FAST
from rmb_peer.queues import keys
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.records.journal_chunks import Event, events_about
from rmb_peer.sdk.errors import NoAnswer
from rmb_peer.sdk.last_seen import AT_GATEWAY, AT_PEER, SITES_MAX, add_finding, explain, has_left, journal_pages
from rmb_peer.store.library import AWAY

READ_S_MAX = 0.25
ASK_S_MAX = 0.5
"""Seconds by which reading the journal, and asking the sites, may delay the errors. Each is spent once a second."""

UNKNOWN = "where it was last seen is not known"


class TimeoutCauses:
    """The source of the field `explanation`."""

    def __init__(self, store: RetryingStore, endpoint: Endpoint, name_of: Callable[[int], str | None]) -> None:
        self._store = store
        self._endpoint = endpoint
        self._name_of = name_of
        self._renewed_s = -math.inf
        self._read_s_left = 0.0
        self._sites: dict[int, CommandList | None] = {}
        """What the sites said when they were last asked; `None` for one that is offline."""

    async def explain(self, silent: Sequence[tuple[PendingRequest, int]]) -> list[str]:
        """Return a sentence for each pair of a timed-out request and a twin that has not responded."""
        began_s = time.monotonic()
        if may_ask := began_s - self._renewed_s >= EVERY_S:
            self._read_s_left = READ_S_MAX
        events: dict[str, list[Event]] = {request.uid: [] for request, _ in silent}
        positions: dict[str, bytes | None] = {}
        with suppress(*AWAY):
            if streams := [request.uid for request, _ in silent if request.stream]:
                found = await self._store.call(("HMGET", keys.STREAMS_RECEIVED, *streams))
                positions = dict(zip(streams, found, strict=True))
            async with asyncio.timeout(self._read_s_left):
                for life_s in sorted({request.ttl_s for request, _ in silent}):
                    await self._read(
                        {request.uid: events[request.uid] for request, _ in silent if request.ttl_s == life_s}, life_s
                    )
        self._read_s_left -= time.monotonic() - began_s
        errors = []
        sent = []
        for request, twin in silent:
            errors.append(error := NoAnswer("", twin=twin))
            explain(error, events[request.uid], site := self._name_of(twin) or f"twin {twin}")
            if (parts := (positions.get(request.uid) or b"").partition(b" ")[0]).isdigit():
                error.last_seen = AT_PEER
                error.explanation = f"{int(parts)} part(s) arrived from {site}, then none for {request.ttl_s} s"
            error.uid = request.uid
            if error.last_seen not in (None, AT_GATEWAY) and request.command:
                sent.append((error, twin, request.command))
        if may_ask:
            self._sites = {}
            await asyncio.gather(*map(self._ask, list({twin for _, twin, _ in sent})[:SITES_MAX]))
            self._renewed_s = time.monotonic()
        for error, twin, command in sent:
            if twin in self._sites:
                add_finding(error, self._sites[twin], command)
        return [f"{error.explanation or UNKNOWN}; see `rmb-peer where {error.uid}`" for error in errors]

    async def _read(self, events: dict[str, list[Event]], life_s: int) -> None:
        async for chunks in journal_pages(self._store.call, life_s + GRACE_S + 3 * EVERY_S):
            for chunk in chunks:
                for event in events_about(chunk, list(events)):
                    events.get(event.uid, []).append(event)
                await asyncio.sleep(0)
            if all(map(has_left, events.values())):
                return

    async def _ask(self, twin: int) -> None:
        try:
            with suppress(TimeoutError, ValueError):
                async with asyncio.timeout(ASK_S_MAX):
                    response = await self._endpoint.ask(twin, COMMANDS_COMMAND, timeout_s=10, tags=FAIL_FAST)
                self._sites[twin] = read_commands(response.payload)
        except RmbError as error:
            if is_offline(error):
                self._sites[twin] = None
