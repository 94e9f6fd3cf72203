"""The gateway's composition root: creates the components, owns their tasks, and runs startup and shutdown."""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, TypeVar

from rmb_peer import __version__
from rmb_peer.bao.core.engines import chosen_engine_name
from rmb_peer.endpoint.endpoint import Endpoint, Relays
from rmb_peer.endpoint.gate import Gate
from rmb_peer.endpoint.sealing.prekey_store import PrekeyStore
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.endpoint.workers.pool import Workers, open_workers
from rmb_peer.gateway.access import topic_members, twin_ids
from rmb_peer.gateway.cancel_setup import accept_cancellations
from rmb_peer.gateway.cancellations import Cancellations
from rmb_peer.gateway.config import GatewayConfig
from rmb_peer.gateway.dead_letter_quota import DeadLetterQuota
from rmb_peer.gateway.deadlines import Deadlines
from rmb_peer.gateway.durable_setup import DurableMessages
from rmb_peer.gateway.http import listening
from rmb_peer.gateway.inbound import Inbound
from rmb_peer.gateway.known_commands import KnownCommands
from rmb_peer.gateway.name_mirror import NameMirror
from rmb_peer.gateway.name_refresher import NameRefresher
from rmb_peer.gateway.offered_commands import OfferedCommands
from rmb_peer.gateway.outbound import Outbound
from rmb_peer.gateway.outbox_writer import OutboxWriter
from rmb_peer.gateway.own_name import OwnName
from rmb_peer.gateway.own_record import NewTwinId, OwnRecord, urls_of_record
from rmb_peer.gateway.peers import Peers
from rmb_peer.gateway.pending import PendingRequests, longest_wait_s
from rmb_peer.gateway.probe import Prober
from rmb_peer.gateway.registration import DesiredRecord
from rmb_peer.gateway.relay_comparison import compare_relays
from rmb_peer.gateway.site_store import SiteStore, open_store
from rmb_peer.gateway.standby import HANDOVER_S_MAX, Standby, standing_by
from rmb_peer.gateway.standby_status import StandbyStatus
from rmb_peer.gateway.status import GatewayComponents, StatusCollector, StatusProvider
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.store import TopicStore
from rmb_peer.gossip.topics import Topics, direct_socket
from rmb_peer.order.lists import OrderedLists
from rmb_peer.protocol.cancellation import CANCELLED, CANCELLED_TEXT
from rmb_peer.protocol.discovery import COMMANDS_COMMAND, PEERS_COMMAND
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.base import JournalLimits
from rmb_peer.queues.cancel_search import CancelSearch
from rmb_peer.queues.journal import Journal
from rmb_peer.queues.keys import twin_key
from rmb_peer.registry.base import Registry
from rmb_peer.registry.cached import STALE_S, CachedRegistry
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.opening import open_registry
from rmb_peer.registry.persistent_cache import PersistentTwinCache
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.registry.tfchain.records import chain_relays
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.reloads import Reloads
from rmb_peer.runtime.service_manager import report_running, waiting_for_registry
from rmb_peer.runtime.tasks import Stopped, unless_stopped, until_stopped
from rmb_peer.store.url import public_url
from rmb_peer.streaming.store import StreamStore
from rmb_peer.streaming.streams import Streams
from rmb_peer.transport.outgoing_envelope import LinkStatus
from rmb_peer.transport.tickets import Tickets

DRAIN_S_MAX = 5.0
"""Timeout for draining in-flight messages at shutdown. The rest stay in the outbox for the next start."""

T = TypeVar("T")

_DRAIN_POLL_S = 0.02
_LOG = get_logger("gateway")


class Gateway:
    """A gateway instance and its lifecycle.

    Attributes:
        twin: the gateway's own registry record, once it is known.
        names: translates between site names and twin ids; set before `twin` is.
        redis_url: the Redis server that local programs use.
        reloads: applies configuration changes at runtime.
    """

    names: SiteNames

    def __init__(self, config: GatewayConfig, identity: Identity, *, offers: Sequence[str] = (SUBPROTOCOL,)) -> None:
        """Prepare the gateway; `run` starts it.

        Args:
            config: the gateway's settings.
            identity: the twin's keys.
            offers: the subprotocols to offer to relays besides rmb.1. If empty, the gateway uses only rmb.1, like other
                RMB implementations.

        Raises:
            BadRequest: the ticket file or the CA file cannot be used.
        """
        self.reloads = Reloads(config, "gateway")
        self.twin: Twin | None = None
        self._name_refresher = NameRefresher(lambda: self._config.site_names(), self._apply_site_names)
        self._access = config.access
        self._gate: Gate | None = None
        self.reloads.on_changes(("allow", "deny", "group", "topic_members", "topic_peers"), self._apply_access_rules)
        self._closed_topics = ClosedTopics()
        self._topics: Topics | None = None
        self.reloads.on_changes(("topic_ticket_file",), self._close_topics)
        if config.topic_members or config.topic_ticket_file:
            self._close_topics(config)
        self._offers = offers
        self._identity = identity
        self._stop = asyncio.Event()
        self._restart = False
        """Whether `run` starts the gateway again after it stops: with a different twin id, or as a standby."""
        self._standby: Standby | None = None
        self._standby_status: StandbyStatus | None = None
        self._replaced = False
        """Whether another gateway may be active by now, so that this one must stop without sending anything more."""
        self._failure: OtherError | None = None
        self._tickets = Tickets(config.relay_ticket_file, config.relay)
        self._trust = config.trust()
        self._order_socket = config.order_socket()
        self._journal = Journal(JournalLimits(config.journal_bytes, config.journal_age))
        self.redis_url = config.redis

    @property
    def _config(self) -> GatewayConfig:
        """The current settings, including reloaded ones."""
        return self.reloads.config

    def stop(self) -> None:
        """Request a graceful shutdown."""
        self._restart = False
        self._stop.set()

    async def run(self) -> None:
        """Run the gateway until `stop` is called. Restart it if the registry assigns a different twin id.

        Raises:
            BadRequest: a setting is invalid.
            OtherError: Redis or the registry rejects the gateway.
        """
        with self._trust.applied():
            async with AsyncExitStack() as stack:
                try:
                    if self._config.standby:
                        await self._stand_by(stack)
                    await self._run_once()
                    while self._restart and self._failure is None:
                        self._restart = self._replaced = False
                        self._stop.clear()
                        await self._run_once()
                except Stopped:
                    event(_LOG, logging.INFO, "stopped before it ran")
        if self._failure is not None:
            raise self._failure

    async def _stand_by(self, stack: AsyncExitStack) -> None:
        account = self._identity.account
        self._standby = await stack.enter_async_context(standing_by(self.redis_url, account, self._registry))
        self._standby_status = StandbyStatus(self._standby, self._journal)
        await self._listen(stack, self._standby_status)

    async def _listen(self, stack: AsyncExitStack, status: StatusProvider) -> None:
        if self._config.http is not None:
            address = await stack.enter_async_context(
                listening(self._config.http, status, self.redis_url, self._config.status_token_file)
            )
            event(_LOG, logging.INFO, "http listening", address=address)

    def _step_down(self) -> None:
        """End the term as the active gateway at once, and wait for the next one."""
        self._replaced = True
        self._restart = self._restart or not self._stop.is_set()
        self._stop.set()

    async def _open_store(self, stack: AsyncExitStack) -> SiteStore:
        if self._standby is None:
            return await stack.enter_async_context(open_store(self._config, self._stop, None))
        return await stack.enter_async_context(self._standby.active_store(self._config, self._stop, self._step_down))

    async def _run_once(self) -> None:
        async with AsyncExitStack() as stack:
            workers = await stack.enter_async_context(open_workers(self._config.workers, self._identity))
            try:
                store = await self._open_store(stack)
            except Stopped:
                event(_LOG, logging.INFO, "stopped before it ran")
                return
            queues, self.redis_url = store.queues, store.url
            collector = store.collector(self._journal)
            if self._standby_status is None:
                await self._listen(stack, collector)
            else:
                stack.enter_context(self._standby_status.showing(collector))
            registry = await stack.enter_async_context(self._registry())
            registry.remember(KnownTwins.in_redis(queues.call))
            kept = PersistentTwinCache(queues.call, twin_key, self._registry_label, keep_s=STALE_S)
            cache = CachedRegistry(registry, kept=kept)
            stack.push_async_callback(cache.close)
            self.names = SiteNames(cache, self._config.local_names, metered=self._config.metered)
            stack.push_async_callback(self.names.close)
            collector.name = self._own_name(cache)
            own_record = OwnRecord(
                cache,
                queues,
                self._identity,
                self._desired_record(),
                self._registry_label,
                collector.note_registry,
                collector.name,
            )
            stack.push_async_callback(own_record.close)
            try:
                await self._unless_stopped(self.names.load())
                with waiting_for_registry():
                    self.twin = await self._unless_stopped(own_record.find())
                await self._unless_stopped(queues.announce(self._status(self.twin)))
                await self._serve(store, cache, own_record, self.twin, collector, workers)
            except Stopped:
                event(_LOG, logging.INFO, "stopped before it ran")

    async def _serve(
        self,
        store: SiteStore,
        cache: CachedRegistry,
        own_record: OwnRecord,
        twin: Twin,
        collector: StatusCollector,
        workers: Workers | None,
    ) -> None:
        if workers is not None:
            await self._unless_stopped(workers.ready())
        config, journal, queues, address = self._config, self._journal, store.queues, store.address()
        who = LocalTwin(
            twin.id,
            self._identity,
            publishes_key=self._publishes_key(twin),
            sealed_only=config.sealed_only,
            any_schema=config.any_schema,
            least_format=config.least_format,
            most_format=config.most_format,
            legacy_twins=frozenset(config.legacy_twins),
            compression=config.compression != "off",
        ).under(twin)
        keyring = who.new_keyring()
        keeper = PrekeyStore(keyring, queues.call, twin, None if config.no_update or who.most_format < 2 else cache)
        await self._unless_stopped(keeper.start())
        mirror = NameMirror(
            self.names, queues.call, is_outsider=lambda other: other != twin.id and self._access.excludes(other)
        )
        queues.rollbacks.listeners.extend((keeper.write_all, mirror.write_all))
        urls, holds_lease = self._relay_urls(twin), store.fence is not None
        relays = Relays(urls, self._offers, self._tickets.of, config.message_bytes_max, config.metered, holds_lease)
        writer, pending = OutboxWriter(queues), PendingRequests(queues)
        uid_key = await self._unless_stopped(queues.uid_key())
        await self._unless_stopped(self._name_refresher.refresh(self.names))
        async with direct_socket(config.direct_listen, config.iroh_relay) as socket, until_stopped() as tasks:
            endpoint = Endpoint(
                who, relays, cache, tasks, crypto=workers, journal=journal, keyring=keyring, names=self.names
            )
            self._gate = endpoint.gate
            self._gate.outsiders.await_from_all(await self._unless_stopped(longest_wait_s(queues.call)))
            self._apply_access_rules(config)
            known = KnownCommands(queues, lambda name: self._access.names(name)) if config.known_commands_only else None
            outbound = Outbound(endpoint, queues, pending, writer, uid_key, journal, self.names, tasks)
            inbound = Inbound(
                endpoint,
                queues,
                pending,
                writer,
                tasks,
                journal,
                known,
                DeadLetterQuota(config.dead_letters),
                self.names,
            )
            search = CancelSearch(queues.store, queues.service_lists.removed)
            cancel_command = accept_cancellations(endpoint, inbound, search, tasks, journal, self._permits)
            await self._unless_stopped(cancel_command.load())
            offered = OfferedCommands(queues.call, twin.id, self._permits)
            endpoint.on_request(COMMANDS_COMMAND, offered.answer)
            endpoint.on_request(PEERS_COMMAND, Peers(endpoint, cache, self.names).answer)
            self._topics = topics = Topics(
                endpoint,
                cache,
                queues,
                TopicStore(address),
                tasks,
                peers=twin_ids(config.topic_peer_sites, self._id_of),
                closed=self._closed_topics,
                names=self.names,
                socket=socket,
                permits=self._permits,
                denies=lambda twin, command: self._access.denies(twin, command),
                compression=config.compression == "auto",
                metered=config.metered,
            )
            streams = Streams(
                endpoint, StreamStore(address), writer, pending.recall, self.names.peek_name, tasks, journal
            )
            inbound.streams = outbound.streams = collector.streams = streams
            cancel_command.end_stream = lambda source, uid: streams.sent.end(source, uid, CANCELLED, CANCELLED_TEXT)
            # Not at the reload itself: until a new name is resolved, its rule would end the streams of other sites.
            self._name_refresher.on_current = lambda: self._restrict_streams(streams, twin.id)
            self._name_refresher.on_current()
            tasks.create_task(streams.run())
            await self._unless_stopped(streams.resume())
            cancellations = Cancellations(
                address, queues.store, queues, pending, journal, lambda: outbound.last_handled
            )
            durable = DurableMessages(
                config, endpoint, queues, writer, self.names, cache, journal, self._permits, known
            )
            outbound.durable, cancellations.durable = durable.items, durable
            durable.receiver.is_cancelled = cancel_command.is_marked
            cancel_command.earlier_durable = durable.receiver.wait_for_earlier_batches
            cancel_command.end_durable = durable.cancelled
            collector.ordered = OrderedLists(self._order_socket, config.order_groups, twin.id, address, queues)
            collector.parts = GatewayComponents(
                endpoint, outbound, Prober(endpoint, time.monotonic, os.urandom), workers, topics
            )
            collector.state = "running"
            if workers is not None:
                tasks.create_task(workers.run())
            outbound_task = tasks.create_task(cancellations.before(outbound.run))
            topics_task, durable_task = tasks.create_task(topics.run()), tasks.create_task(durable.run())
            for work in (
                inbound.run(),
                cancellations.run(),
                endpoint.run(),
                keeper.run(),
                writer.run(),
                collector.ordered.run(),
                Deadlines(queues, time.time, journal).run(),
                cache.follow(),
                mirror.run(),
                self._name_refresher.run(self.names),
                self._maintain_record(own_record, twin, endpoint.pool.status),
                compare_relays(config.relay, config.registry),
                store.run_janitor(journal),
                queues.dead_letters.run(),
                queues.service_lists.find_earlier(),
                journal.run(queues),
                collector.run(lambda: self._yield_to_older(store), endpoint.pool.links_changed),
            ):
                tasks.create_task(work)
            event(
                _LOG,
                logging.INFO,
                "gateway runs",
                twin=twin.id,
                version=__version__,
                redis=public_url(self.redis_url),
            )
            tasks.create_task(
                report_running(twin.id, endpoint.pool.anyone_connected.is_set, "active" if holds_lease else "")
            )
            await self._stop.wait()
            collector.state = "stopping"
            # Graceful shutdown: stop dequeuing, drain in-flight messages, write their outcomes, close the links.
            outbound_task.cancel()
            durable_task.cancel()
            self._topics = None
            if self._replaced:
                raise Stopped
            topics.say_goodbye()
            topics_task.cancel()
            try:
                async with asyncio.timeout(HANDOVER_S_MAX if self._standby and self._standby.standbys else DRAIN_S_MAX):
                    while not endpoint.idle:  # noqa: ASYNC110 - several conditions, none of them an event
                        await asyncio.sleep(_DRAIN_POLL_S)
                    await writer.flush()
                    await journal.flush(queues)
                    collector.state = "stopped"
                    await collector.publish()
            except TimeoutError:
                event(_LOG, logging.WARNING, "drain timed out; the remaining messages are sent at the next start")
            raise Stopped  # the task group cancels the remaining tasks, including lookups
        event(_LOG, logging.INFO, "stopped", **endpoint.counts)

    def _apply_access_rules(self, config: GatewayConfig) -> None:
        self._access = config.access.resolved_by(self._id_of, holders_of=self._holders_of)
        if self.twin is not None:
            self._name_refresher.use_groups(config, self.names)
        self._apply_site_names(config)
        self._name_refresher.wake()
        if self._gate is not None and self.twin is not None:
            self._access.enforce_at(self._gate, self.twin.id)
            self.names.on_change()  # the mirror leaves out denied twins

    def _restrict_streams(self, streams: Streams, own_twin: int) -> None:
        access = self._access
        streams.sent.restrict(lambda twin, command: twin == own_twin or access.permits(twin, command))

    def _close_topics(self, config: GatewayConfig) -> None:
        self._closed_topics = config.closed_topics(self._id_of)
        self._name_refresher.wake()
        if self._topics is not None:
            self._topics.close_by(self._closed_topics)
        self.reloads.on_reload("closed topics", lambda: self._close_topics(self._config))  # rereads tickets and groups

    def _id_of(self, name: str) -> int | None:
        return None if self.twin is None else self.names.peek_id(name)

    def _holders_of(self, name: str) -> Collection[int]:
        return () if self.twin is None else self.names.holders(name)

    def _apply_site_names(self, config: GatewayConfig | None = None) -> None:
        """Update the topic settings after they, or the twin id of a site name, have changed."""
        config = config or self._config
        self._closed_topics = self._closed_topics.with_members(
            topic_members(config.topic_members, config.group, self._id_of)
        )
        if self._topics is not None:
            self._topics.close_by(self._closed_topics)
            self._topics.use_peers(twin_ids(config.topic_peer_sites, self._id_of))

    def _permits(self, twin: int, command: str) -> bool:
        return self._access.permits(twin, command)

    async def _yield_to_older(self, store: SiteStore) -> None:
        failure = await store.older_gateway()
        if failure is not None and self._standby is not None:
            self._step_down()  # the standby then reports the other gateway
        elif failure is not None:
            self._failure = failure
            self.stop()

    async def _unless_stopped(self, step: Coroutine[Any, Any, T]) -> T:
        return await unless_stopped(step, self._stop)

    async def _maintain_record(self, own_record: OwnRecord, twin: Twin, links: Callable[[], list[LinkStatus]]) -> None:
        try:
            await own_record.look_after(twin, links)
        except NewTwinId:
            self._restart = not self._stop.is_set()
        except OtherError as error:
            self._failure = error
        self._stop.set()

    def _own_name(self, registry: Registry) -> OwnName | None:
        name, signer = self._config.name, None if self._config.no_update else self._identity.signer
        return None if name is None else OwnName(name, registry, self.names, signer)

    def _desired_record(self) -> DesiredRecord:
        config, relays = self._config, self._config.relay_names
        return DesiredRecord(
            relays=chain_relays(relays) if config.substrate else relays,
            no_update=config.no_update,
            costs_a_fee=bool(config.substrate),
            overwrite_relays=config.overwrite_relays,
        )

    @property
    def _registry_label(self) -> str:
        """A string that identifies the configured registry; it is stored with cached records."""
        return " ".join(sorted(self._config.registry_urls))

    @asynccontextmanager
    async def _registry(self) -> AsyncIterator[Registry]:
        config = self._config
        credentials = Credentials(self._identity.signer, config.relay, self._tickets.of)
        direct = config.direct_listen is not None or bool(config.iroh_relay)
        rarely = config.metered and not direct  # direct links learn of revoked keys only by polling
        registry = open_registry(*config.registry_urls, relays=config.relay, credentials=credentials, metered=rarely)
        try:
            yield registry
        finally:
            await registry.close()

    def _relay_urls(self, twin: Twin) -> list[str]:
        return urls_of_record(twin, self._config.relay, self._desired_record())

    def _publishes_key(self, twin: Twin) -> bool:
        if twin.public_key == self._identity.public_key:
            return True
        if twin.account != self._identity.account:  # a working key needs no published encryption key
            return False
        event(_LOG, logging.WARNING, "cannot encrypt: our registry record lacks our encryption key", twin=twin.id)
        return False

    def _status(self, twin: Twin) -> dict[str, str]:
        return {
            "twin": str(twin.id),
            "account": encode_account(twin.account),
            "relays": " ".join(self._relay_urls(twin)),
            "key_type": self._identity.signer.key_type,
            "version": __version__,
            "started_at_s": str(int(time.time())),
            "bao_engine": chosen_engine_name() or "none yet",  # chosen when a bridge first needs it
        }
