"""How a relay uses its copy of the registry: for its own lookups, its clients' requests, and its metrics."""

import asyncio
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

import orjson
from aiohttp import web

from relay.limits.client_address import Network
from relay.monitoring.metrics import Metrics
from relay.registry.access import NotAMember, RegistryAccess
from relay.registry.mirror.copy import RegistryCopy
from relay.registry.responses import json_response
from relay.signin.membership import AdmissionControl
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.change_feed import HELD_BACK_S
from rmb_peer.registry.copies import first_success
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.exclusions import ACTIVE, Exclusion, Exclusions
from rmb_peer.registry.http import JsonClient
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.runtime.concurrency.tasks import is_set_within

LOOK_S = 1.0
"""Seconds between two reads of the copy's state, which another process may write."""

START_S_MAX = 2.0
"""Seconds for which a starting relay waits for the registry's exclusions, before it uses those of the copy alone."""

_PAGE = 500

TWINS_ONLY = "only the twins of this registry may read its copy: say who you are with --mnemonic-file"


class MirroredRegistry(RelayHostedRegistry):
    """A client of another relay's registry that takes a record from the local copy if the registry does not give it."""

    def __init__(self, url: str, copy: RegistryCopy) -> None:
        super().__init__(url, held_back_s=HELD_BACK_S)
        self._copy = copy
        self._listed = Exclusions()
        self._reported = Exclusions()
        self._in_copy: dict[int, Exclusion] = {}
        self._copy_feed = ""
        self._copy_after = 0
        self._reading = asyncio.Lock()
        self._unreported: set[int] = set()
        self._changed = asyncio.Event()
        self._listed.listeners.append(self._note)
        super().report_exclusions(self._listed)

    def _note(self, *twin_ids: int) -> None:
        self._unreported.update(twin_ids)
        self._changed.set()

    async def excluded(self) -> list[Exclusion]:
        """Return the exclusions of the registry and of the copy, which also has those that the registry has lost.

        Call it before `watch` runs, or it may undo a newer change.
        """
        with suppress(RegistryUnavailable, TimeoutError):  # `watch` reports the outage
            async with asyncio.timeout(START_S_MAX):
                await self._listed.replace(await super().excluded())
        await self._read_copy()
        return list((self._listed.current | self._in_copy).values())

    def report_exclusions(self, exclusions: Exclusions) -> None:
        self._reported = exclusions
        self._note(*exclusions.current, *self._listed.current, *self._in_copy)

    async def follow_exclusions(self) -> None:
        """Keep the reported exclusions up to date, until cancelled."""
        while True:
            await is_set_within(self._changed, LOOK_S)
            self._changed.clear()
            twin_ids, self._unreported = self._unreported, set()
            await self._reported.apply(map(self._state_of, twin_ids))
            with suppress(RegistryUnavailable):
                await self._read_copy()

    def _state_of(self, twin_id: int) -> Exclusion:
        return self._in_copy.get(twin_id) or self._listed.current.get(twin_id) or Exclusion(twin_id, b"", ACTIVE)

    async def _read_copy(self) -> None:
        """Read the changes of the copy's exclusions; all exclusions at first, and after Redis has lost data."""
        async with self._reading:
            while (changes := await self._copy.changes(self._copy_after, _PAGE, excluded=True)).feed == self._copy_feed:
                for change in changes.excluded:
                    self._in_copy[change.twin_id] = one = Exclusion.from_json(orjson.loads(change.entry))
                    if one.state == ACTIVE:
                        del self._in_copy[one.twin_id]
                    self._note(one.twin_id)
                self._copy_after = changes.next
                if not changes.more:
                    return
            start = await self._copy.changes(None, _PAGE)
            now = {one.twin_id: one for one in await self._copy.excluded()}
            self._note(*self._in_copy, *now)
            self._in_copy = now
            self._copy_feed = start.feed
            self._copy_after = start.next

    async def get(self, twin_id: int) -> Twin | None:
        return await first_success(partial(super().get, twin_id), partial(self._copied, twin_id))

    async def _copied(self, twin_id: int) -> Twin | None:
        twin = await self._copy.get(twin_id)
        pin = self._pins.pin(twin_id)
        if twin is None and await self._copy.exclusions.deleted_twin(twin_id):
            return None
        if twin is None or (pin is not None and pin.account == twin.account and pin.version > twin.version):
            raise RegistryUnavailable(f"the copy has no current record of twin {twin_id}")
        return twin


class CopyAccess(RegistryAccess):
    """The read rules of a copy. Unless the registry is known to be public, only its twins may read."""

    def __init__(
        self,
        membership: AdmissionControl,
        copy: RegistryCopy,
        names: Collection[str],
        readers: Collection[Network] | None,
        now_s: Callable[[], float],
    ) -> None:
        super().__init__(membership, copy, names, readers, now_s)
        self._copy = copy

    async def is_public(self) -> bool:
        return await super().is_public() and (await self._copy.state()).public

    async def check_reader(self, request: web.Request, about: bytes | None = None) -> None:
        if (await self._copy.state()).public:
            await super().check_reader(request, about)
        elif (account := self.account_of(request)) is None:
            raise NotAMember(TWINS_ONLY)
        elif account != about:
            twin = await self._copy.id_of_signer(account)
            if twin is None or await self._copy.is_excluded(twin):
                raise NotAMember(TWINS_ONLY)
            await self.check_member(request, twin)


async def pass_on(registry: JsonClient, method: str, path: str, body: Any) -> web.Response:
    """Send a client's signed write to the registry, and return the response. Its ticket is for this relay alone.

    Raises:
        RegistryUnavailable: the registry does not respond.
    """
    try:
        reply = await registry.request(method, path, body=body)
    except RegistryUnavailable as error:
        raise RegistryUnavailable(
            f"this relay has only a copy of the registry, and changes need the relay that hosts it: {error.detail}"
        ) from error
    if not isinstance(reply.body, dict):
        raise RegistryUnavailable(f"{registry.base} answered {reply.status}, and not like a registry")
    return json_response(reply.status, reply.body)


async def show_state(copy: RegistryCopy, metrics: Metrics) -> None:
    """Keep the copy's metrics up to date, until cancelled."""
    while True:
        with suppress(RegistryUnavailable):  # the age then goes on growing
            state = await copy.state()
            twins = await copy.count()
            metrics.registry_copy = partial(state.gauges, twins, time.time)
        await asyncio.sleep(LOOK_S)


def count_rejected(metrics: Metrics) -> None:
    """Count an entry that was not copied."""
    metrics.registry_copy_rejected += 1
