"""Opens the relay's twin registry: a hosted one, a file, a remote registry, or tfchain."""

import asyncio
import logging
import resource
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import AsyncExitStack
from functools import partial

from aiohttp import web

from relay.limits.client_address import Network
from relay.monitoring.metrics import Metrics
from relay.registry.access import RegistryAccess
from relay.registry.api import add_registry_routes
from relay.registry.interfaces import RegistryNetwork
from relay.registry.none import NoTwins
from relay.registry.provisional import ProvisionalIds, ProvisionalSignIn
from relay.registry.reads import WAITING_MAX
from relay.registry.store import RegistryStore
from relay.settings.config import REGISTRY_HOSTED, REGISTRY_NONE, REGISTRY_PX, RelayConfig
from relay.signin.membership import AdmissionControl
from relay.store.answers import answer_of
from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import AGREED_POSITION, CHAIN, twin_key
from relay.store.lease import Lease
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.registry.base import Registry
from rmb_peer.registry.cached import STALE_S, CachedRegistry
from rmb_peer.registry.chain_memory import ChainMemory
from rmb_peer.registry.http import JsonClient
from rmb_peer.registry.lookup import RefreshingLookup
from rmb_peer.registry.persistent_cache import PersistentTwinCache
from rmb_peer.registry.pin_tables import RedisPinTable
from rmb_peer.registry.urls import REGISTRY_PATH, parse_registry_url
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.failures import RELAY_ADVICE, why_unreachable
from rmb_peer.runtime.network.relay_trust import RelayTrust, mismatch_behind
from rmb_peer.runtime.processes.open_files import OPEN_FILES

_LOG = get_logger("relay")


def offered_registry(config: RelayConfig) -> str | None:
    """Return the registry location to advertise to clients, or `None` if they cannot use the registry.

    The location is a URL path on this relay, or a remote registry's URL. tfchain is never advertised: a relay must not
    cause its clients to pay fees.
    """
    if chain_nodes(config):
        return None
    if config.registry == REGISTRY_HOSTED or config.registry.startswith(REGISTRY_PX):
        return REGISTRY_PATH
    return config.registry if config.registry.startswith(("http://", "https://")) else None


async def open_lookup(
    stack: AsyncExitStack,
    tasks: asyncio.TaskGroup,
    config: RelayConfig,
    *,
    app: web.Application,
    domains: Collection[str],
    metrics: Metrics,
    connect: Callable[[], Store],
    membership: AdmissionControl,
    on_hosted: Callable[[ProvisionalSignIn], None] = lambda sign_in: None,
) -> RefreshingLookup:
    """Open the configured registry and return a twin lookup for it.

    Args:
        stack: closes the registry.
        tasks: owns the task that follows the registry's changes.
        config: specifies the registry.
        app: receives the routes of a hosted registry.
        domains: the names under which clients may address a hosted registry.
        metrics: receives the cache and registry metrics.
        membership: decides which twins may use a hosted registry.
        on_hosted: receives the lookup for authentication, if the registry is hosted.
        connect: creates a Redis client, for a hosted registry or for the persistent cache of a remote one.

    Returns:
        a cache of the registry, or an empty lookup if there is no registry.
    """
    if nodes := chain_nodes(config):
        cached = await _open_chain(stack, nodes, config.catchup_blocks_max, metrics, connect())
        stack.push_async_callback(end_tasks, [tasks.create_task(cached.follow())])
        return cached
    if config.registry == REGISTRY_NONE:
        event(_LOG, logging.WARNING, "no registry: no twin is known, so no client can authenticate")
        return NoTwins()
    registry: Registry
    kept = pool = None
    if hosts_registry(config):
        redis = connect()
        registry = store = await _open_store(stack, tasks, config, redis, metrics)
        pool = ProvisionalIds(redis, store, membership)
        access = RegistryAccess(membership, store, domains, _readers(config), time.time)
        _routes(config, domains, membership)(app, store, access=access, provisional=pool)
    else:
        from rmb_peer.registry.opening import open_registry

        if copies_registry(config):
            registry = _open_copy(stack, tasks, config, connect(), app, domains, metrics, membership)
        else:
            registry = open_registry(config.registry)
        kept = _persistent_cache(connect(), (config.registry,))
    cached = _open_cache(stack, registry, metrics, kept)
    if pool is not None:
        on_hosted(ProvisionalSignIn(cached, pool))
    if copies_registry(config):
        await cached.load_exclusions()
    follower = tasks.create_task(cached.follow())
    stack.push_async_callback(end_tasks, [follower])
    return cached


async def open_network_lookup(
    stack: AsyncExitStack,
    tasks: asyncio.TaskGroup,
    config: RelayConfig,
    *,
    app: web.Application,
    domains: Collection[str],
    metrics: Metrics,
    redis: Store,
    membership: AdmissionControl,
    network: RegistryNetwork,
) -> RefreshingLookup:
    """Like `open_lookup`, for the registry of a named network, which each of its relays hosts."""
    store = network.shared or await _open_store(stack, tasks, config, redis, metrics)
    network.use_registry(store, metrics)
    access = RegistryAccess(
        membership, store, domains, _readers(config), time.time, is_relay=network.is_relay, referral=network.referral
    )
    _routes(config, domains, membership)(app, store, access=access, network=network.served, decides=network)
    cached = _open_cache(stack, store, metrics, None)
    stack.push_async_callback(end_tasks, [tasks.create_task(cached.follow())])
    return cached


def hosts_registry(config: RelayConfig) -> bool:
    """Return whether this relay hosts the registry (alone or replicated) and so allocates twin ids."""
    return offered_registry(config) == REGISTRY_PATH


def copies_registry(config: RelayConfig) -> bool:
    """Return whether this relay uses the registry of another relay, and so keeps and serves a copy of it."""
    return offered_registry(config) not in (None, REGISTRY_PATH)


class _RegistryTrust(RelayTrust):
    """A relay's trust in the relay whose registry it uses."""

    def failure_text(self, url: str, error: BaseException) -> str:
        if mismatch_behind(error):
            return f"the TLS key of {url} is not that of --registry-pin: ask its operator whether the key was replaced"
        return f"{url} did not answer: {why_unreachable(error, f'set --registry-pin, or {RELAY_ADVICE}')}"


def _open_copy(
    stack: AsyncExitStack,
    tasks: asyncio.TaskGroup,
    config: RelayConfig,
    redis: Store,
    app: web.Application,
    domains: Collection[str],
    metrics: Metrics,
    membership: AdmissionControl,
) -> Registry:
    """Keep and serve a copy of another relay's registry; return a client of that registry that falls back on it."""
    from relay.registry.mirror.copy import RegistryCopy
    from relay.registry.mirror.follower import Follower
    from relay.registry.mirror.serving import CopyAccess, MirroredRegistry, count_rejected, pass_on, show_state

    url = parse_registry_url(config.registry)
    copy = RegistryCopy(redis)
    limits = config.limits
    with _RegistryTrust([f"{url.audience}={config.registry_pin}"] if config.registry_pin else []).applied():
        registry = MirroredRegistry(url.base, copy)
        source = JsonClient(url.base)
    stack.push_async_callback(source.close)
    add_registry_routes(
        app,
        copy,
        audience_names=domains,
        uncounted=limits.uncounted,
        access=CopyAccess(membership, copy, domains, _readers(config), time.time),
        pass_on=partial(pass_on, source),
    )
    follower = Follower(copy, source, on_rejected=partial(count_rejected, metrics))
    jobs = [Lease(redis, "registry-copy").keep(follower.run), show_state(copy, metrics), registry.follow_exclusions()]
    stack.push_async_callback(end_tasks, [tasks.create_task(job) for job in jobs])
    return registry


def _readers(config: RelayConfig) -> Collection[Network] | None:
    """Return the networks that may read the registry besides its members; `None` if anyone may."""
    return config.limits.registry_read_from if config.limits.registry_read == "members" else None


async def _open_store(
    stack: AsyncExitStack, tasks: asyncio.TaskGroup, config: RelayConfig, redis: Store, metrics: Metrics
) -> RegistryStore:
    """Open the twin registry that is stored in this relay's own Redis.

    It is either a standalone registry, or this relay's copy of a replicated one.
    """
    if config.registry == REGISTRY_HOSTED:
        if await answer_of(redis.exists(AGREED_POSITION)):
            raise BadRequest(
                "this Redis holds a replicated registry, and a standalone relay would allocate its ids a second time: "
                "start with --registry px:CONFIG.json. To leave the cluster: `rmb-relay twins detach --help`"
            )
        return RegistryStore(redis, twins_max=config.twins_max)
    from relay.registry.replicated.member import RelayMember, member_settings
    from relay.registry.replicated.registry import ReplicatedRegistry

    settings = member_settings(config.registry)
    registry = ReplicatedRegistry(redis, settings.socket, twins_max=config.twins_max)
    member = RelayMember(settings, redis, registry.stir)
    await stack.enter_async_context(member.running(tasks))
    stack.push_async_callback(registry.close)
    metrics.agreed_registry = member.state
    metrics.registry_member = lambda: registry.member_state
    return registry


def _routes(config: RelayConfig, domains: Collection[str], membership: AdmissionControl) -> partial[None]:
    """Return `add_registry_routes` with the arguments that all hosted registries share."""
    return partial(
        add_registry_routes,
        audience_names=domains,
        admission=membership.rule,
        uncounted=config.limits.uncounted,
        waiting_max=_long_polls_max(),
    )


def _long_polls_max() -> int:
    """Return how many long polls a process holds: half of its open files, as each gateway also needs a session."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(WAITING_MAX, (OPEN_FILES if files == resource.RLIM_INFINITY else files) // 2)


def chain_nodes(config: RelayConfig) -> tuple[str, ...]:
    """Return the tfchain node URLs if the registry is a chain, otherwise an empty tuple."""
    return config.substrate or ((config.registry,) if config.registry.startswith(("ws://", "wss://")) else ())


def _persistent_cache(store: Store, urls: Sequence[str], keep_s: float = STALE_S) -> PersistentTwinCache:
    """Return a Redis cache of a remote registry's records, so that the relay can start during a registry outage."""
    return PersistentTwinCache(
        store.execute_command, twin_key, " ".join(sorted(urls)), keep_s=keep_s, failures=STORE_ERRORS
    )


async def _open_chain(
    stack: AsyncExitStack, nodes: tuple[str, ...], catchup_blocks_max: int, metrics: Metrics, store: Store
) -> CachedRegistry:
    from relay.registry.chain_feed import ChainFeed
    from rmb_peer.registry.opening import open_tfchain
    from rmb_peer.registry.tfchain.follower import ChainFollower
    from rmb_peer.registry.tfchain.head_tracker import HeadTracker

    registry = open_tfchain(*nodes)
    metrics.chain_unavailable = lambda: any(registry.problems())
    cached = _open_cache(stack, registry, metrics, _persistent_cache(store, nodes, registry.stale_s))
    registry.memory = ChainMemory(RedisPinTable(store.execute_command, CHAIN))
    await registry.recall_chain()
    follower = ChainFollower(
        registry.nodes,
        ChainFeed(cached, metrics, registry.is_behind),
        following=HeadTracker(catchup_blocks_max=catchup_blocks_max, clock=time.monotonic),
        check=registry.chain_check,
    )
    follower.start()
    stack.push_async_callback(follower.stop)
    return cached


def _open_cache(
    stack: AsyncExitStack, registry: Registry, metrics: Metrics, kept: PersistentTwinCache | None
) -> CachedRegistry:
    cached = CachedRegistry(registry, kept=kept)
    metrics.cache_entries = lambda: len(cached)
    stack.push_async_callback(cached.close)
    return cached
