"""Composition root of the relay: builds the components, runs them and shuts them down gracefully.

Only this module and `registry/opening.py` choose concrete classes. All components are on one exit stack, so shutdown
reverses startup: stop accepting connections; acknowledge received envelopes and close the sessions; finish HTTP
requests; close the registry, the mailboxes and Redis. One `TaskGroup` owns the long-lived tasks; each connection owns
its own tasks.
"""

import asyncio
import logging
import secrets
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Self

from aiohttp import web

from relay.connections.session_log import SessionLog
from relay.delivery.delivery import Delivery
from relay.delivery.dropped import DropHandler
from relay.delivery.error_replies import ErrorReplies
from relay.delivery.passing import Passing
from relay.delivery.passing_channels import Channels
from relay.delivery.redis_presence import RedisPresence
from relay.delivery.sender_epochs import SenderEpochs
from relay.delivery.sessions import Sessions
from relay.entrance.certificates import CertificateBad, Certificates, pin_of_file
from relay.entrance.listener import Listener
from relay.entrance.own_certificate import open_own_certificate
from relay.entrance.request_middleware import RequestMiddleware
from relay.federation.address_policy import AddressPolicy, is_at_home
from relay.federation.expected_responses import ExpectedResponses
from relay.federation.identity import RelayIdentity
from relay.federation.inbound.factory import open_gate, open_identity
from relay.federation.outbound.factory import open_federation
from relay.federation.outbound.federation import Federation
from relay.federation.outbound.mailbox_migration import LocalMailboxes
from relay.federation.outbound.metrics import federation_families
from relay.federation.outbound.outbox import Outboxes, OutboxShare
from relay.http.admin import add_admin_routes
from relay.http.server import Server, prepare
from relay.http.status_source import relay_source
from relay.http_setup import KEEPALIVE_S, PROTOCOLS, REQUESTS_S_MAX, open_listener, start_runner, well_known_document
from relay.limit_reload import admission_of, rates_of, reload_limits
from relay.limits.occupancy import Occupancy
from relay.limits.senders import Senders, Via
from relay.limits.twin_rates import TwinRates
from relay.limits.windows import RateLimiter
from relay.mailboxes.base import Limit, Mailboxes, MailboxFailed
from relay.mailboxes.cluster_janitor import ClusterJanitor, janitor_for
from relay.mailboxes.expiry import ExpiringMailboxes, Expiry, ExpiryFilter
from relay.mailboxes.forged import is_forged
from relay.mailboxes.janitor import Janitor
from relay.mailboxes.redis_mailboxes import RedisMailboxes
from relay.mailboxes.upkeep import Upkeep
from relay.monitoring.eviction import EvictionWatch
from relay.monitoring.metrics import Metrics
from relay.monitoring.probe import Probe, ProbeIdentity, ProbeLookup
from relay.monitoring.readiness import Readiness
from relay.redis_setup import STORE_TIMEOUT_S, RedisSetup, read_earlier_ms
from relay.registry.opening import hosts_registry, open_lookup
from relay.registry.provisional import ProvisionalSignIn
from relay.routing.exchange import Exchange
from relay.settings.about import about_relay
from relay.settings.config import RelayConfig, default_domains
from relay.settings.location import write_location
from relay.settings.sockets import address_of, local_address_of, raise_open_files
from relay.settings.watched_files import WatchedFiles
from relay.signin.admission import Admission, AdmissionFileBad, AdmissionRule
from relay.signin.invitations import Invitations
from relay.signin.membership import AdmissionControl
from relay.signin.suspensions import Suspensions
from relay.start_failed import StartFailed
from relay.store.client import STORE_ERRORS, Store, connect_for_news
from relay.store.lease import Lease
from rmb_peer.monitoring.status_page.access import Access
from rmb_peer.monitoring.status_page.routes import StatusPage
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.lookup import RefreshingLookup
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.reloads import Reloads
from rmb_peer.runtime.tasks import end_tasks
from rmb_peer.store.errors import reason_of

__all__ = ["KEEPALIVE_S", "PROTOCOLS", "REQUESTS_S_MAX", "STORE_TIMEOUT_S", "RelayApp", "StartFailed"]


_LOG = get_logger("relay")


class RelayApp:
    """A running relay, as an async context manager: `async with RelayApp(config) as relay: ...`.

    Attributes:
        address: the `host:port` that the relay listens on.
        url: the URL for clients on this machine, `ws://host:port`.
        metrics: the relay's counters.
        reloads: the callbacks that apply a reloaded configuration.
        admin_address: the `host:port` of metrics and health checks, if they have a separate port.
        tls_pin: the pin of the relay's TLS key, with `--tls own`; set at startup.
        process: this process's unique name among all that share the same Redis.
        mailboxes: the mailbox store; set at startup.
        error_replies: notifies requesters of dropped requests; set at startup.
        identity: the relay's signing key; set at startup.
        federation: forwards envelopes to other relays; set at startup, `None` if disabled.
        readiness: the state that `/readyz` reports; set at startup.
        presence: the directory of the sessions of all processes; set at startup.
        passing: the links to the other processes; set at startup.
    """

    def __init__(
        self,
        config: RelayConfig,
        *,
        lookup: RefreshingLookup | None = None,
        now_s: Callable[[], float] = time.time,
        probe_seed: bytes | None = None,
    ) -> None:
        """Create the relay without starting it.

        Args:
            config: the operator's settings.
            lookup: a twin lookup to use instead of the one that `config.registry` specifies.
            now_s: returns the Unix time in seconds.
            probe_seed: 32 bytes from which the key of the relay's own health-check client is derived; all processes on
                one port need the same value. See `ProbeIdentity`.
        """
        self.reloads = Reloads(config)
        self._probe_identity = ProbeIdentity(probe_seed)
        self._sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
        self.admin_address = ""
        self.tls_pin: str | None = None
        self._config = config
        self._lookup = lookup
        self._now_s = now_s
        self._stack = AsyncExitStack()
        self.address = ""
        self.url = ""
        self.metrics = Metrics()
        self.process = secrets.token_hex(8)
        self._scrape: Callable[[], Awaitable[bytes]] | None = None
        self._redis = RedisSetup(config)
        self.mailboxes: RedisMailboxes
        self.error_replies: ErrorReplies
        self._dropping: DropHandler | None = None
        self._janitor: Janitor | ClusterJanitor | None = None
        self.identity: RelayIdentity
        self.federation: Federation | None = None
        self.readiness: Readiness
        self._watched: list[WatchedFiles] = []
        self.presence: RedisPresence
        self.passing: Passing

    async def __aenter__(self) -> Self:
        """Start the relay.

        Raises:
            StartFailed: the relay cannot start.
        """
        try:
            await self._start(self._stack)
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(self, *exc_info: Any) -> None:
        """Shut the relay down gracefully."""
        await self._stack.aclose()  # without the exception: the task group would wrap it

    async def _start(self, stack: AsyncExitStack) -> None:
        config = self._config
        covers_all, gives_ids = config.limits.admission_scope == "all", self._lookup is None and hosts_registry(config)
        admission = AdmissionRule(self._read_admission(), covers_all=covers_all, gives_ids=gives_ids)
        certificates = self._read_certificates()
        raise_open_files()
        listener = open_listener(self._config, config.listen_host, config.listen_port)
        stack.callback(listener.close)
        self.url = f"ws://{local_address_of(listener)}"
        port = listener.getsockname()[1]
        domains = frozenset(normalize_relay(name) for name in config.domains) or default_domains(port)
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        store_url = next(iter(config.redis_cluster), config.redis_url) or await self._redis.start_embedded(stack, tasks)
        await self._redis.check(store_url)
        self.mailboxes = stored = await self._open_mailboxes(stack, tasks, store_url)
        client = self._redis.connect(stack, store_url)
        if config.limits.tls_own:
            certificates = await self._open_own_certificate(stack, tasks, client, domains)
        invitations = Invitations(client, self._now_s)
        membership = AdmissionControl(admission, invitations, client)
        await membership.sync()
        stack.push_async_callback(end_tasks, [tasks.create_task(membership.run())])
        app = web.Application(client_max_size=config.message_bytes_max)
        provisional: list[ProvisionalSignIn] = []
        lookup = self._lookup or await open_lookup(
            stack,
            tasks,
            config,
            app=app,
            domains=domains,
            metrics=self.metrics,
            connect=lambda: self._redis.connect(stack, store_url),
            membership=membership,
            on_hosted=provisional.append,
        )
        sessions = Sessions(config.sessions_max, config.limits.sessions_per_twin)
        self.metrics.sessions = lambda: len(sessions)
        epochs = SenderEpochs()
        self.presence = await self._open_presence(stack, tasks, store_url, sessions, epochs)
        senders = Senders(lookup=lookup)
        stack.push_async_callback(end_tasks, [tasks.create_task(senders.run())])
        payers = senders.payers if config.retention.sender_share < 100 else _no_payers
        delivery = Delivery(
            stored,
            sessions,
            self.metrics,
            entries_max=config.retention.count,
            presence=self.presence,
            siblings=config.processes - 1,
            payers=payers,
            crowded_bytes=config.retention.stored_bytes // 64,
            stalled=stored.stalled,
        )
        channels = Channels(client, config.redis_cluster or (store_url,), self.process)
        self.passing = Passing(self.process, channels, self.presence, delivery, self.metrics, self._now_s)
        stack.push_async_callback(self.passing.close)
        stack.push_async_callback(end_tasks, [tasks.create_task(self.passing.run())])
        self.error_replies = ErrorReplies(delivery, lookup, domains, self.metrics, self._now_s)
        stack.push_async_callback(self.error_replies.close)
        mailboxes, janitor = self._open_retention(stack, store_url, stored, lookup, await read_earlier_ms(client))
        stack.push_async_callback(end_tasks, [tasks.create_task(EvictionWatch(client, self.metrics.evicting).run())])
        self.identity = identity = await open_identity(config.inbound.key_file, client)
        own_name = normalize_relay(config.domains[0]) if config.domains else f"localhost:{port}"
        awaited = ExpectedResponses(client, self._now_s)
        here = LocalMailboxes(mailboxes, Upkeep(client), delivery, partial(Lease, client))
        places = _address_policy(config, domains)
        self.federation = await self._open_federation(
            stack, tasks, store_url, here, lookup, places, domains, own_name, awaited, payers
        )
        if self.federation is not None and isinstance(lookup, CachedRegistry):
            lookup.on_change = self.federation.moved_mail.changed
        stack.push_async_callback(end_tasks, [tasks.create_task(janitor.run())])
        inbound = open_gate(
            client,
            config.inbound,
            places,
            connect_s_max=config.federation.connect_s_max,
            domains=domains,
            awaited=awaited,
            metrics=self.metrics,
            now_s=self._now_s,
        )
        gate = await stack.enter_async_context(inbound)
        absent_twins_max = 2 * config.sessions_max  # spec rmb 6.9
        limiter = RateLimiter(config.rate_limit, absent_twins_max)
        self.reloads.on_change("rate_limit", limiter.change)
        rates = TwinRates(rates_of(config), absent_twins_max)
        occupancy: Occupancy[str] = Occupancy(config.limits.connections_per_address)
        exchange = Exchange(
            delivery=delivery,
            lookup=lookup,
            domains=domains,
            limiter=limiter,
            metrics=self.metrics,
            now_s=self._now_s,
            federation=self.federation,
            rates=rates,
            presence=self.presence,
            epochs=epochs,
            senders=senders,
            admission=admission,
            passing=self.passing,
        )
        await self._publish_relay_info(invitations, port, identity)
        session_log = SessionLog(lambda: len(sessions))
        stack.callback(session_log.end)
        server = Server(
            exchange,
            sessions,
            mailboxes,
            gate,
            rhythm=config.rhythm.within(config.retention.count // 8, config.retention.bytes // 8),
            message_bytes_max=config.message_bytes_max,
            direct_s_max=config.direct_s_max,
            well_known=well_known_document(config, domains, identity, own_name),
            admits=ProbeLookup(provisional[0] if provisional else lookup, self._probe_identity),
            session_log=session_log,
            membership=membership,
            body_s=config.limits.body_s,
            confirm=provisional[0].confirm if provisional else None,
        )
        server.add_to(app)
        watching = tasks.create_task(invitations.watch(server.guests, server.send_away))
        stack.push_async_callback(end_tasks, [watching])
        suspensions = tasks.create_task(Suspensions(client).run(server.suspend))
        stack.push_async_callback(end_tasks, [suspensions, tasks.create_task(server.end_revoked())])
        if isinstance(lookup, CachedRegistry):
            lookup.listeners.append(server.revocations.changed)
        reload_limits(
            self.reloads,
            rates=rates,
            sessions=sessions,
            occupancy=occupancy,
            server=server,
            certificates=certificates,
        )
        self._watch_files(stack, tasks, server, certificates)
        if certificates is not None:
            self.url = f"wss://{local_address_of(listener)}"
        probe = Probe(self._probe_identity, self.url, now_s=self._now_s, clock=time.monotonic)
        self.readiness = readiness = Readiness(probe, time.monotonic, self._redis.topology)
        if (topology := self._redis.topology) is not None:
            self.metrics.shards_unavailable = lambda: len(topology.unavailable())
        await self._serve_admin(stack, app, readiness, own_name, invitations)
        await self._serve(stack, app, server, listener, certificates, occupancy)
        stack.push_async_callback(self._give_notice, readiness)
        self.address = address_of(listener)
        others = {"admin": self.admin_address} if self.admin_address else {}
        others |= {"tls_pin": self.tls_pin} if self.tls_pin else {}
        write_location(config, port, int(self.admin_address.rpartition(":")[2] or 0))
        event(_LOG, logging.INFO, "listening", address=self.address, domains=sorted(domains), **others)

    async def _publish_relay_info(self, invitations: Invitations, port: int, identity: RelayIdentity) -> None:
        try:
            await invitations.tell(about_relay(self._config, port, identity.public_key, self.tls_pin))
        except STORE_ERRORS as error:
            event(
                _LOG,
                logging.WARNING,
                "cannot store this relay's details for `rmb-relay invite`",
                reason=reason_of(error),
            )

    async def _give_notice(self, readiness: Readiness) -> None:
        """Begin the shutdown by failing `/readyz`, and keep serving for `drain_notice_s` seconds.

        This gives load balancers time to stop sending traffic.
        """
        readiness.stopping()
        await self._sleep(self.reloads.config.operating.drain_notice_s)

    async def _drain(self, server: Server) -> None:
        await server.drain(self.reloads.config.operating.drain_s)

    async def _serve_admin(
        self, stack: AsyncExitStack, app: web.Application, readiness: Readiness, own_name: str, invitations: Invitations
    ) -> None:
        """Serve metrics, health checks and the status page, on the admin port if that is configured, else on the public
        `app`.

        The admin port stays open while sessions are closed at shutdown, so that monitoring continues.
        """
        for name in ("drain_s", "drain_notice_s"):
            self.reloads.on_change(f"operating.{name}", lambda _: None)  # read on demand
        operating = self._config.operating
        admin = web.Application()
        self._add_status_page(app if operating.admin_host is None else admin, own_name, readiness, invitations)
        if operating.admin_host is None:
            add_admin_routes(app, self._all_metrics, self.mailboxes, readiness)
            return
        admin.on_response_prepare.append(prepare)
        add_admin_routes(admin, self._all_metrics, self.mailboxes, readiness)
        listener = open_listener(self._config, operating.admin_host, operating.admin_port)
        stack.callback(listener.close)
        self.admin_address = address_of(listener)
        await web.SockSite(await start_runner(stack, admin), listener).start()

    def _add_status_page(
        self, app: web.Application, own_name: str, readiness: Readiness, invitations: Invitations
    ) -> None:
        """Add the operator's status page to the web application `app`.

        On the public port of a relay with a domain, access requires the secret in the status token file, even from this
        machine: a local reverse proxy can make remote clients appear local.
        """
        config = self._config
        try:
            at_machine = config.operating.admin_host is not None or not config.domains
            access = Access.read(config.operating.status_token_file, at_machine=at_machine)
        except BadRequest as error:
            raise StartFailed(str(error)) from None
        if not access.opens:
            return
        guests = invitations if config.limits.admission == "ticket" else None
        source = relay_source(own_name, self._all_metrics, readiness, self.federation, guests, self._now_s)
        StatusPage(source, access, hidden=config.operating.admin_host is None).add_to(app)

    def _read_admission(self) -> Admission:
        try:
            return admission_of(self._config)
        except AdmissionFileBad as error:
            raise StartFailed(str(error)) from None

    def _read_certificates(self) -> Certificates | None:
        limits = self._config.limits
        try:
            return Certificates(limits.tls_certificate, limits.tls_key) if limits.tls_certificate else None
        except CertificateBad as error:
            raise StartFailed(f"--tls-cert: {error}") from None

    async def _open_own_certificate(
        self, stack: AsyncExitStack, tasks: asyncio.TaskGroup, store: Store, domains: frozenset[str]
    ) -> Certificates:
        try:
            own = await open_own_certificate(self._config.data_folder, store, domains, self._now_s)
            self.tls_pin, certificates = pin_of_file(own.file), Certificates(own.file, own.key_file)
        except CertificateBad as error:
            raise StartFailed(f"--tls own: {error}") from None
        stack.push_async_callback(end_tasks, [tasks.create_task(own.run())])
        return certificates

    def _watch_files(
        self, stack: AsyncExitStack, tasks: asyncio.TaskGroup, server: Server, certificates: Certificates | None
    ) -> None:
        limits = self._config.limits
        loop = asyncio.get_running_loop()

        def read_again() -> None:
            loop.call_soon_threadsafe(server.admit, admission_of(self.reloads.config))

        lists = [path for path in (limits.admit_file, limits.ticket_file) if path is not None]
        self._watched = [WatchedFiles("admission lists", lists, read_again)] if lists else []
        if certificates is not None:
            self._watched.append(WatchedFiles("certificate", certificates.files, certificates.reload))
        watching = [tasks.create_task(files.run()) for files in self._watched]
        stack.push_async_callback(end_tasks, watching)

    def scrape_with(self, scrape: Callable[[], Awaitable[bytes]]) -> None:
        """Set the function that produces the metrics text, so that a scrape can cover all relay processes."""
        self._scrape = scrape

    async def _all_metrics(self) -> bytes:
        return self.metrics.text() if self._scrape is None else await self._scrape()

    async def _open_mailboxes(self, stack: AsyncExitStack, tasks: asyncio.TaskGroup, url: str) -> RedisMailboxes:
        client = self._redis.connect(stack, url, once=True)
        mailboxes = RedisMailboxes(
            client,
            process=self.process,
            retention=self._config.retention,
            on_poison=self._count_poison,
            on_dropped=self._on_evicted,
            on_full=self._on_mailbox_full,
            now_s=self._now_s,
            stored_bytes=lambda: self.metrics.stored.bytes,
            append_s_max=self._config.store_patience_s,
            others=lambda: self.passing.others(),
        )
        try:
            await mailboxes.ping()
        except MailboxFailed as error:
            raise StartFailed(f"cannot use the Redis given by {self._redis.flag}: {error.__cause__ or error}") from None
        stack.push_async_callback(mailboxes.close)
        tasks.create_task(mailboxes.run())
        return mailboxes

    def _open_retention(
        self, stack: AsyncExitStack, url: str, stored: RedisMailboxes, lookup: RefreshingLookup, earlier_ms: int
    ) -> tuple[Mailboxes, Janitor | ClusterJanitor]:
        """Set up the expiry of mailbox entries, and return a wrapped mailbox store and a `Janitor`.

        The wrapped store skips expired entries when reading. The janitor is the background worker that removes expired
        entries from mailboxes that nobody reads.
        """
        age_s = self._config.retention.age_s
        self._dropping = DropHandler(self.error_replies, self.metrics, age_s)
        expiry_filter = partial(ExpiryFilter, stored, Expiry(age_s, earlier_ms), self._dropping.gone, self._now_s)
        client = self._redis.connect(stack, url, timeout_s=None)
        sieve, report = expiry_filter(partial(is_forged, lookup)), self.metrics.set_stored
        self._janitor = janitor_for(client, stored.usage_changes, sieve, report, self._now_s, self._found_mail)
        return ExpiringMailboxes(stored, expiry_filter()), self._janitor

    def _found_mail(self, twin: int) -> None:
        if self.federation is not None:
            self.federation.moved_mail.found(twin)

    def _on_evicted(self, data: bytes) -> None:
        if self._dropping is not None:
            self._dropping.made_room(data)

    def _on_mailbox_full(self, owner: Address, limit: Limit) -> None:
        if self._janitor is not None:
            self._janitor.read_soon(owner, limit)

    async def _open_federation(
        self,
        stack: AsyncExitStack,
        tasks: asyncio.TaskGroup,
        store_url: str,
        here: LocalMailboxes,
        lookup: RefreshingLookup,
        places: AddressPolicy,
        domains: frozenset[str],
        own_name: str,
        awaited: ExpectedResponses,
        payers: Callable[[bytes], str],
    ) -> Federation | None:
        settings = self._config.federation
        if not settings.enabled:
            return None
        client = self._redis.connect(stack, store_url, once=True)
        outboxes = Outboxes(
            client,
            process=self.process,
            entries_max=settings.entries_max,
            bytes_max=settings.bytes_max,
            share=OutboxShare.of(settings, self._config.retention.sender_share),
            put_s_max=self._config.store_patience_s,
            news=(lambda: connect_for_news(client, self._config.redis_cluster or (store_url,)))
            if self._redis.cluster
            else None,
        )
        stack.push_async_callback(outboxes.close)
        tasks.create_task(outboxes.run())
        federation = await stack.enter_async_context(
            open_federation(
                outboxes,
                settings,
                places=places,
                domains=domains,
                lookup=lookup,
                tell=self.error_replies.tell_sender,
                deliver_here=here.delivery.deliver,
                here=here,
                identity=self.identity,
                own_name=own_name,
                awaited=awaited,
                now_s=self._now_s,
                payers=payers,
            )
        )
        self.error_replies.forward = federation.forward
        relays = federation.relays
        self.metrics.federation = lambda: federation_families(
            relays.success, relays.error, relays.statuses(), self._now_s()
        )
        return federation

    async def _open_presence(
        self, stack: AsyncExitStack, tasks: asyncio.TaskGroup, url: str, sessions: Sessions, epochs: SenderEpochs
    ) -> RedisPresence:
        store = self._redis.connect(stack, url)
        presence = RedisPresence(
            store,
            lambda: connect_for_news(store, self._config.redis_cluster or (url,)),
            sessions,
            epochs,
            process=self.process,
            timing=self._config.presence,
        )
        try:
            await presence.start()
        except STORE_ERRORS as error:
            raise StartFailed(f"cannot use the Redis given by {self._redis.flag}: {error}") from None
        stack.push_async_callback(presence.close)
        tasks.create_task(presence.run())
        return presence

    def _count_poison(self, count: int) -> None:
        self.metrics.poison += count

    async def _serve(
        self,
        stack: AsyncExitStack,
        app: web.Application,
        server: Server,
        listener: socket.socket,
        certificates: Certificates | None,
        occupancy: Occupancy[str],
    ) -> None:
        limits = self._config.limits
        RequestMiddleware(limits, self.metrics, occupancy).add_to(app)
        runner = await start_runner(stack, app)
        stack.push_async_callback(self._drain, server)
        assert runner.server is not None
        entrance = Listener(runner.server, limits, self.metrics, occupancy=occupancy, certificates=certificates)
        await entrance.open(listener)
        stack.callback(listener.close)  # otherwise clients would wait in the accept queue during shutdown
        stack.push_async_callback(entrance.close)


def _address_policy(config: RelayConfig, domains: frozenset[str]) -> AddressPolicy:
    """Build the `AddressPolicy`, which maps another relay's name to its URL and decides whether this relay may connect
    to it.

    Args:
        config: the operator's settings.
        domains: the normalised names of this relay.
    """
    rules = config.federation
    return AddressPolicy(
        domains,
        places=dict(rules.places),
        allow=rules.allow,
        deny=rules.deny,
        at_home=is_at_home(config.listen_host, map(normalize_relay, config.domains)),
    )


def _no_payers(data: bytes, via: Via | None = None) -> str:
    """Return an empty string: the envelope counts against no sender's storage quota. Used when quotas are disabled."""
    return ""
