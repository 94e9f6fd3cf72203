"""A relay process's dealings with the partners of its network."""

import asyncio
from collections.abc import Callable, Collection
from contextlib import aclosing, suppress

from aiohttp import web

from relay.directory.live import LiveDirectory
from relay.network.partners.client import PartnerClient
from relay.network.partners.exports import ExportKeeper
from relay.network.partners.follower import PartnerFollower
from relay.network.partners.guest_records import GuestRecords
from relay.network.partners.importer import Importer
from relay.network.partners.link_state import LinkState, LinkStates
from relay.network.partners.pages import ExtractPages
from relay.network.partners.routes import PartnerRoutes
from relay.registry.store import RegistryStore
from relay.store.client import Store
from relay.store.lease import Lease
from rmb_peer.protocol.directory.partner_facts import Partner
from rmb_peer.protocol.signatures import Signer
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import TaskGroup, end_tasks


class PartnerLinks:
    """Serves the extracts. One process of each relay also follows the partners and keeps the exports.

    Attributes:
        records: the lookup of guests' records.
    """

    def __init__(self, redis: Store, live: LiveDirectory, signer: Signer) -> None:
        """Prepare for the relay with the key `signer`. Call `use_registry` next."""
        self.records = GuestRecords(redis, live.directory.partners)
        self._redis = redis
        self._live = live
        self._signer = signer
        self._states = LinkStates(redis)
        self._importer = Importer(live, self.records)
        self._exports = ExportKeeper(live, self._states)
        self._pages = ExtractPages(live)
        self._changed = asyncio.Event()
        live.listeners.append(lambda _: self._changed.set())

    def use_registry(self, registry: RegistryStore) -> None:
        """Connect the registry with the own sites' records."""
        self._pages.registry = registry

    def add_routes(self, app: web.Application, names: Callable[[], Collection[str]]) -> None:
        """Serve `/network/partners`. `names` returns this relay's names."""
        PartnerRoutes(self._redis, self._importer, self._pages, names).add_to(app)

    async def run(self) -> None:
        """Run until cancelled. Nothing happens before the network has a partner."""
        while not self._live.directory.partners.known:
            self._changed.clear()
            await self._changed.wait()
        async with TaskGroup() as tasks:
            tasks.create_task(self._pages.run())
            await Lease(self._redis, "network-partners").keep(self._follow_all)

    async def _follow_all(self) -> None:
        following: dict[Partner, tuple[PartnerFollower, asyncio.Task[None]]] = {}
        states: dict[bytes, LinkState] = {}
        with suppress(RegistryUnavailable):
            states = await self._states.read()
        async with aclosing(PartnerClient(self._signer)) as client, TaskGroup() as tasks:
            tasks.create_task(self._exports.run())
            while True:
                self._changed.clear()
                known = () if self._live.is_retired() else self._live.directory.partners.known.values()
                active = {partner for partner in known if partner.is_active}
                await end_tasks([following.pop(partner)[1] for partner in following.keys() - active])
                for follower, _ in following.values():
                    follower.look()
                for partner in active.difference(following):
                    state = states.pop(partner.key, LinkState())
                    follower = PartnerFollower(
                        partner, self._importer, client, self._pages.registry, self._states, state
                    )
                    following[partner] = follower, tasks.create_task(follower.run())
                await self._changed.wait()
