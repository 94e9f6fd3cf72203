"""A relay process's dealings with the other relays of its network."""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from functools import partial
from http import HTTPStatus

from aiohttp import hdrs, web

from relay.directory.application import NameTaken, listed_as, names_of
from relay.directory.live import LiveDirectory
from relay.directory.relays import NetworkRelays
from relay.federation.identity import RelayIdentity
from relay.network.dropped import report_dropped
from relay.network.history import log_changes
from relay.network.peer_state import PeerStates
from relay.network.peers.client import PeerClient, RelaySigner
from relay.network.peers.copying import PeerRecords
from relay.network.peers.follower import PeerFollower
from relay.network.peers.new_key import NewKey
from relay.network.peers.own_entry import OwnEntry
from relay.network.peers.rivals import Process
from relay.network.peers.routes import RelayRoutes
from relay.network.relay_invitations import RelayInvitations
from relay.registry.parsing import read_json
from relay.registry.responses import json_response
from relay.signin.token import ticket_of
from relay.start_failed import NameInUse
from relay.store.client import Store
from relay.store.lease import Lease
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.credentials import proven_account
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.read_limits import PageBudget
from rmb_peer.registry.urls import REGISTRY_PATH
from rmb_peer.runtime.concurrency.tasks import TaskGroup, end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.http_response import TICKET_HEADER

CATCH_UP_S_MAX = 5.0
"""Seconds for which a starting relay copies from the others before it serves. It then continues in the background."""

PASS_ON_S_MAX = 5.0
"""Timeout for a write that is passed on: half of the client's, so that the client gets the reason."""

PASSED_ON = "RMB-Passed-On"
"""The header that marks a write as passed on. Two relays that disagree about the primary thus cannot make a loop."""

NEW_KEY = (
    ". This relay's key is new to the network: if its former one is in a file, just add --key-file. "
    "If that key is lost, then join with a new `rmb-relay invite --relay`; "
    "at a former primary, instead run `rmb-relay promote --force` and that `relays remove` here"
)

TLS_CHANGED = (
    "this relay's TLS differs from its entry in the directory. Sites follow if they trust its CA or it "
    "has its own key. Otherwise start this relay with its former TLS again"
)

_LOG = get_logger("relay.network")


class Peers:
    """Follows the other relays, keeps this one listed, and passes writes on to the primary.

    Attributes:
        relays: the network's relays by name.
    """

    def __init__(
        self, redis: Store, live: LiveDirectory, identity: RelayIdentity, running: Relay, process: Process
    ) -> None:
        """Prepare for a relay that runs with the address and TLS key of `running`."""
        self.relays = NetworkRelays(live)
        self._redis = redis
        self._live = live
        self._identity = identity
        self._running = running
        self._states = PeerStates(redis)
        self._records = PeerRecords(redis, live.store, self._stored)
        self._own = OwnEntry(redis, live, identity, running, process)
        self._budgets = defaultdict[bytes, PageBudget](PageBudget)  # by key, so that a move gives no new budget
        self._changed = asyncio.Event()
        live.listeners.append(self._on_entries)
        live.on_later.append(self._changed.set)
        self._new_key = NewKey(redis, live, self._client, running.url)
        live.store.after_merge.append(partial(report_dropped, live.store, self._states))

    def _stored(self) -> None:
        for listener in self._live.on_stored:
            listener()

    def _on_entries(self, _: Sequence[Entry]) -> None:
        self._changed.set()

    @property
    def listed(self) -> Relay:
        """This relay as the other relays know it, or will know it when it has its entry back from a copy."""
        listed = self._live.directory.relays.get(self._running.key, self._running)
        return self._running._replace(aliases=names_of(listed)) if self._own.is_displaced else listed

    def add_routes(self, app: web.Application) -> None:
        """Serve `/network/relays`, and hold other requests off while the directory is void."""
        app.middlewares.append(self._new_key.reject)
        routes = RelayRoutes(self._live, RelayInvitations(self._redis, self._live.writer))
        routes.add_to(app)
        routes.add_own_entry_to(app, RelaySigner(self._identity))

    async def start(self) -> None:
        """Catch up from the other relays, for a bounded time, and then try to update this relay's entry.

        A primary that was restored or replaced thus learns that before it serves or writes.

        Raises:
            RegistryUnavailable: Redis is unavailable.
            StartFailed: this relay has the name of another one, or is a copy of one that runs.
        """
        try:
            async with asyncio.timeout(CATCH_UP_S_MAX):
                if self._live.later is None:
                    await self._catch_up()
                if self._live.later is not None and await self._new_key.attempt():
                    await self._catch_up()
        except TimeoutError:
            event(_LOG, logging.WARNING, "starting before the other relays have been copied: see `rmb-relay relays`")
        await self._live.sync()
        if self._live.later is not None:
            return
        if self._running.key not in self._live.directory.retired:
            try:
                listed_as(self._live.directory, self._running)
            except NameTaken as error:  # this relay would keep the messages for that one's sites
                is_listed = self._running.key in self._live.directory.relays
                raise NameInUse(error.detail + ("" if is_listed else NEW_KEY)) from None
            await self._own.check_at_start()
        if self.listed.tls_pin != self._running.tls_pin:
            event(_LOG, logging.WARNING, TLS_CHANGED)
        with suppress(TimeoutError):  # `run` tries again
            async with asyncio.timeout(PASS_ON_S_MAX):
                await self._own.update()

    async def _catch_up(self) -> None:
        async with AsyncExitStack() as stack, TaskGroup() as tasks:
            for relay in self._others():
                peer = await stack.enter_async_context(aclosing(self._client(relay)))
                tasks.create_task(self._follower(peer).catch_up())

    async def run(self) -> None:
        """Follow the other relays and log changes whenever this process has the lease, until cancelled."""
        await Lease(self._redis, "network-peers").keep(self._follow_all)

    def _others(self) -> list[Relay]:
        directory = self._live.directory
        own_key = self._running.key
        if directory.is_shared:  # px members get every change from their log
            return []
        return [one for one in directory.relays.values() if one.key != own_key]

    def _client(self, relay: Relay) -> PeerClient:
        return PeerClient(relay, self._identity, budget=self._budgets[relay.key])

    def _follower(self, peer: PeerClient) -> PeerFollower:
        return PeerFollower(peer, self._live, self._records, self._states)

    async def _follow_all(self) -> None:
        async with TaskGroup() as tasks:
            tasks.create_task(log_changes(self._redis, self._live.writer))
            while True:
                await self._new_key.run()
                await self._follow_key(self._live.network.keys.signing)

    async def _follow_key(self, signing: bytes) -> None:
        """Follow the other relays until this signing key is replaced."""
        following: dict[Relay, asyncio.Task[None]] = {}
        async with TaskGroup() as tasks:
            updating = tasks.create_task(self._own.run())
            own = None
            while self._live.later is None and self._live.network.keys.signing == signing:
                self._changed.clear()
                others = self._others()
                before, own = own, self._live.directory.relays.get(self._running.key)
                kept = others if own == before else []  # a new follower sends this relay's new entry at once
                await end_tasks([following.pop(relay) for relay in following.keys() - kept])
                for relay in set(others).difference(following):
                    following[relay] = tasks.create_task(self._follow(relay))
                await self._changed.wait()
            await end_tasks([updating, *following.values()])

    async def _follow(self, relay: Relay) -> None:
        async with aclosing(self._client(relay)) as peer:
            await self._follower(peer).run()

    def is_from_relay(self, request: web.Request) -> bool:
        """Return whether a relay of the network has passed this write on, and so has applied its rate limits."""
        if PASSED_ON not in request.headers:
            return False
        try:
            key = proven_account(request.headers.get(hdrs.AUTHORIZATION, ""), names_of(self.listed), time.time())
        except (BadRequest, InvalidSignature):
            return False
        return key in self._live.directory.relays

    async def pass_on(self, request: web.Request) -> web.Response | None:
        """Send a claim, record or name to the primary, and return its response; `None` if this relay is the primary.

        Raises:
            RegistryUnavailable: the primary does not respond.
        """
        live = self._live
        if not live.is_primary:
            await live.sync()  # a command may just have promoted it
        if live.is_primary:
            return None
        if live.is_retired():
            raise RegistryUnavailable("this relay was removed from the network: run `rmb-peer join` to find another")
        primary = live.directory.relays.get(live.directory.primary.relay) if live.directory.primary else None
        if primary is None or PASSED_ON in request.headers:
            raise RegistryUnavailable("the relays of the network do not agree on their primary yet: try again")
        headers = {PASSED_ON: "1"} | ({TICKET_HEADER: ticket} if (ticket := ticket_of(request)) else {})
        path = request.path.removeprefix(REGISTRY_PATH)
        body = await read_json(request)
        async with aclosing(PeerClient(primary, self._identity, total_s=PASS_ON_S_MAX)) as peer:
            try:
                reply = await peer.request(request.method, path, body=body, headers=headers)
            except RegistryUnavailable as error:
                record = SignedTwin.from_json(body) if "returned" in request.query else None
                if (
                    record
                    and not live.directory.is_excluded(record.twin.id)
                    and await self._records.take_returned(record)
                ):
                    return json_response(HTTPStatus.OK, body)
                raise RegistryUnavailable(
                    f"changes need the primary relay, {primary.name}, which cannot be reached. If it is lost for good, "
                    f"its operator runs `rmb-relay promote` at another relay ({error.detail})"
                ) from error
            if not isinstance(reply.body, dict):
                raise RegistryUnavailable(f"the primary relay, {primary.name}, answered {reply.status}")
            if reply.status in (HTTPStatus.OK, HTTPStatus.CREATED) and type(twin_id := reply.body.get("id")) is int:
                with suppress(RegistryUnavailable, TimeoutError):  # so that the site can sign in here at once
                    async with asyncio.timeout(PASS_ON_S_MAX / 2):
                        await self._follower(peer).copy_site(twin_id)
        return json_response(reply.status, reply.body)
