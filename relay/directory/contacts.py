"""When each site of a named network was last in contact with this relay, its release and its problems.

Each process notes sign-ins in memory and writes them to Redis in batches. Messages cost nothing.
"""

import asyncio
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import orjson

from relay.directory.site_reports import SiteReports
from relay.directory.store import PAGE
from relay.directory.takeovers import note_takeover
from relay.directory.vanished import GatewayLosses
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store, is_available
from rmb_peer.protocol.problem_reports import Reported
from rmb_peer.protocol.user_agent import knows_partners
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.display.durations import span_text

WRITE_S = 1.0
"""Seconds between two writes of the sign-ins and sign-outs."""

RENEW_S = 60.0
"""Seconds between two writes of all connected sites."""

REPORT_S = 90
"""Seconds after which a site's reported problems expire, unless they are renewed."""

OUTDATED_S = 300
"""Seconds for which the rejection of an outdated program is reported. It tries again every minute."""

_FOLLOWS_KEYS = " (keys)"
_AGENT = re.compile(r"rmb-peer/([0-9][0-9A-Za-z.+-]{0,31})(?: |\Z)")


class Contact(NamedTuple):
    """A site's last contact with this relay.

    Attributes:
        at_s: its time, in Unix seconds.
        version: the release that the site stated at its latest sign-in, if any. It is safe to print.
        is_connected: whether the site has a session now.
        follows_keys: whether the program of that sign-in would follow a new signing key.
    """

    at_s: int
    version: str | None
    is_connected: bool = False
    follows_keys: bool = False

    def text(self, now_s: float) -> str:
        """Return `connected`, or how long ago the contact was."""
        return "connected" if self.is_connected else f"{span_text(max(1.0, now_s - self.at_s))} ago"


def version_in(user_agent: str) -> str:
    """Return the release of rmb-peer in an untrusted `User-Agent` header; empty if it names none."""
    found = _AGENT.match(user_agent)
    return "" if found is None else found[1]


class ContactBook:
    """Records the contacts of the sites that connect to this process."""

    def __init__(self, store: Store, now_s: Callable[[], float]) -> None:
        """Write to `store`, which the caller owns; `now_s` returns Unix seconds."""
        self.reports = SiteReports()
        self.losses = GatewayLosses()
        self._redis: Any = store
        self._now_s = now_s
        self._connected: dict[int, str] = {}
        self._unwritten: dict[int, str] = {}
        self._displaced: dict[int, str] = {}
        self._outdated: dict[int, int] = {}
        self._renewed_s = now_s()
        self._writing = asyncio.Lock()

    def signed_in(self, twin: int, user_agent: str) -> None:
        """Note a new session of a site."""
        self._connected[twin] = version = version_in(user_agent) + _FOLLOWS_KEYS * knows_partners(user_agent)
        self._note(twin, version)

    def signed_out(self, twin: int) -> None:
        """Note that a site's last session with this process has ended."""
        if (version := self._connected.pop(twin, None)) is not None:
            self._note(twin, version)

    def rejected_as_outdated(self, twin: int, user_agent: str) -> None:
        """Note that a program of a site was rejected for its release."""
        self._outdated[twin] = int(self._now_s())
        if twin not in self._connected:
            self._note(twin, version_in(user_agent))

    def displaced(self, twin: int, address: str) -> None:
        """Note that a newer connection has replaced that of a running gateway at `address`."""
        self._displaced[twin] = address

    def _note(self, twin: int, version: str) -> None:
        self._unwritten[twin] = f"{int(self._now_s())} {version}"

    async def run(self) -> None:
        """Write periodically, until cancelled."""
        while True:
            await next_tick(WRITE_S)
            await self.write()

    async def write(self) -> None:
        """Write what is new. While Redis is unavailable, keep it for the next call."""
        async with self._writing:
            await self._write()

    async def _write(self) -> None:
        if abs(self._now_s() - self._renewed_s) >= RENEW_S:
            self._renewed_s = self._now_s()
            self.reports.renew()
            self.losses.renew()
            for twin, version in self._connected.items():
                self._note(twin, version)
        twins = list(self._unwritten)
        with suppress(RegistryUnavailable):  # the outage is logged elsewhere
            for start in range(0, len(twins), PAGE):
                batch = {twin: self._unwritten[twin] for twin in twins[start : start + PAGE]}
                await answer_of(self._redis.hset(keys.CONTACTS, mapping=batch))
                for twin, value in batch.items():
                    if self._unwritten[twin] == value:
                        del self._unwritten[twin]
            for twin in list(self._displaced):
                await note_takeover(self._redis, twin, self._displaced.pop(twin), self._now_s())
        with suppress(RegistryUnavailable):  # on a cluster, their shards may still work
            await self._write_reports()
        if is_available(self._redis, keys.VANISHED):
            with suppress(RegistryUnavailable):
                await self.losses.write(self._redis)
        if self._outdated and is_available(self._redis, keys.OUTDATED):
            outdated, self._outdated = self._outdated, {}
            with suppress(RegistryUnavailable):  # the next rejection is noted again
                await answer_of(self._redis.zadd(keys.OUTDATED, outdated))
                await answer_of(self._redis.expire(keys.OUTDATED, OUTDATED_S))

    async def _write_reports(self) -> None:
        if reports := dict(self.reports.unwritten):
            pipe = self._redis.pipeline(transaction=False)
            has_times = is_available(self._redis, keys.PROBLEMS_SINCE)  # otherwise the next renewal writes them
            for twin, before in (await read_since(self._redis, list(reports) if has_times else ())).items():
                since = {code: before.get(code, int(self._now_s())) for code, _ in reports[twin]}
                if since and since != before:
                    pipe.hset(keys.PROBLEMS_SINCE, twin, orjson.dumps(since))
                elif before and not since:
                    pipe.hdel(keys.PROBLEMS_SINCE, twin)
            for twin, problems in reports.items():
                pipe.set(f"{keys.SITE_PROBLEMS}{twin}", orjson.dumps(problems, default=list), ex=REPORT_S)
            await answer_of(pipe.execute())
            for twin, problems in reports.items():
                if self.reports.unwritten[twin] == problems:
                    del self.reports.unwritten[twin]


async def read_reports(store: Store, twins: Sequence[int]) -> dict[int, list[Reported]]:
    """Return the problems of those of the sites that report them."""
    pipe: Any = store.pipeline(transaction=False)
    for twin in twins:
        pipe.get(f"{keys.SITE_PROBLEMS}{twin}")
    stored = zip(twins, await answer_of(pipe.execute()) if twins else (), strict=True)
    return {twin: [Reported(*pair) for pair in orjson.loads(value)] for twin, value in stored if value}


async def read_since(store: Store, twins: Sequence[int]) -> dict[int, dict[str, int]]:
    """Return, for each site, since when each code has been in all of its reports, in Unix seconds."""
    redis: Any = store
    stored = await answer_of(redis.hmget(keys.PROBLEMS_SINCE, twins)) if twins else []
    return {twin: orjson.loads(value or b"{}") for twin, value in zip(twins, stored, strict=True)}


async def with_problems(store: Store) -> list[int]:
    """Return the sites whose latest report had a problem, even if they have since left."""
    redis: Any = store
    return [int(twin) for twin in await answer_of(redis.hkeys(keys.PROBLEMS_SINCE))]


async def read_contacts(
    store: Store, twins: Sequence[int], now_s: float, *, only_connected: bool = False
) -> dict[int, Contact]:
    """Return the last contact of those of the sites that have had one. With `only_connected`, read just sessions."""
    redis: Any = store
    stored = await answer_of(redis.hmget(keys.CONTACTS, twins)) if twins and not only_connected else [None] * len(twins)
    contacts = {twin: _parse(value) for twin, value in zip(twins, stored, strict=True) if value}
    lost = [twin for twin in twins if twin not in contacts]  # an emptied Redis gets sessions back before contacts
    # A process that crashes leaves its sessions in Redis, so only a site with a recent contact can be connected.
    if recent := lost + [twin for twin, contact in contacts.items() if now_s - contact.at_s < 2 * RENEW_S]:
        pipe = redis.pipeline(transaction=False)
        for twin in recent:
            pipe.exists(keys.presence_key(twin))
        for twin, is_present in zip(recent, await answer_of(pipe.execute()), strict=True):
            if is_present:
                contacts[twin] = contacts.get(twin, Contact(int(now_s), None))._replace(is_connected=True)
    return contacts


async def read_outdated(store: Store, now_s: float, limit: int) -> dict[int, float]:
    """Return up to `limit` of the sites of which a program was lately rejected for its release, each with that time."""
    redis: Any = store
    reading = redis.zrevrangebyscore(keys.OUTDATED, "+inf", now_s - OUTDATED_S, start=0, num=limit, withscores=True)
    return {int(twin): at_s for twin, at_s in await answer_of(reading)}


def _parse(value: bytes) -> Contact:
    at_s, _, version = value.decode().partition(" ")
    return Contact(int(at_s), version.removesuffix(_FOLLOWS_KEYS) or None, follows_keys=version.endswith(_FOLLOWS_KEYS))
