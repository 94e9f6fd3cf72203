"""The configuration of a relay."""

import socket
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from relay.federation.inbound.settings import InboundSettings
from relay.federation.settings import FederationSettings
from relay.limits.settings import LimitSettings
from relay.limits.windows import RateLimit
from relay.mailboxes.base import APPEND_S_MAX
from relay.mailboxes.retention import Retention
from relay.settings.network import NetworkSettings
from relay.settings.operations import OperationSettings
from relay.store.settings import Timing
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.heartbeat import KeepaliveSettings
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.registry.tfchain.urls import CATCHUP_BLOCKS_MAX
from rmb_peer.runtime.logs import LogFormat
from rmb_peer.store.facts import NOTHING_STATED, StatedMemory

WORKERS = 500
USERS_PER_WORKER = 1000
"""Default of `--user-per-worker`. Multiplied by `--workers`, it gives the session limit (spec rmb 8.2).

Both flags come from other relay implementations, and have no other effect here.
"""

LISTEN_HOST = "::"
LISTEN_PORT = 8080
"""Default port on which the relay listens. The default host means all IPv6 and IPv4 interfaces (spec rmb 8.2)."""

DATA_FOLDER = Path("rmb-relay-data")

REGISTRY_PX = "px:"
REGISTRY_HOSTED = "hosted"
"""Value of `--registry` with which the relay hosts the twin registry in its own Redis."""

TWINS_MAX = 1_000_000
"""Default limit on twins in a hosted registry: about 1 GB of Redis memory with typical records."""

REGISTRY_NONE = "none"
"""Value of `--registry` for no registry: no twin is known, so none can authenticate."""


CALM_S = 10.0
"""Seconds for which the relay may delay asking a gateway to confirm the messages sent to it. The relay asks with a
WebSocket ping, and the pong is the confirmation.

The delay applies only while few messages are unconfirmed. It keeps pings rare, because existing gateways log each ping
as an error.
"""


@dataclass(frozen=True, slots=True)
class RelayConfig:
    """All settings of a relay.

    Attributes:
        domains: names under which twins list this relay; empty means names of this machine, see `default_domains`.
        redis_url: the Redis server; None starts an embedded one in `data_folder`.
        data_folder: data directory of the embedded Redis and of `--tls own`.
        redis_bytes_max: memory limit of the embedded Redis; 0: no limit, None: a fraction of the machine's memory.
        sessions_max: maximum concurrent sessions; `--workers` times `--user-per-worker` (spec rmb 8.2).
        listen_host, listen_port: the listen address; port 0 picks a free one.
        rate_limit: per-twin rate limit; None means no limit, as in other relays.
        limits: all other limits on untrusted clients, plus admission, TLS and proxies.
        registry: "hosted", "none", `px:` and the configuration file of a px member, or the URL of a registry.
        registry_pin: the pin of the TLS key of an `https://` registry, which then needs no CA.
        twins_max: maximum number of twins in a hosted registry.
        substrate: tfchain nodes, preferred first; if given, the chain is the registry.
        catchup_blocks_max: maximum number of missed tfchain blocks that are fetched one by one (spec rmb 7.5).
        message_bytes_max: maximum envelope size; the default is what other implementations can read (spec rmb 2.2).
        store_patience_s: how long an envelope waits for an unresponsive Redis before its sender gets an error.
        direct_s_max: how long an envelope delivered without Redis may stay unacknowledged before it is stored. The
            default is several round trips around the world.
        federation: settings for sending to other relays.
        inbound: which relays may post here, and the key that identifies this relay to them.
        redis_cluster: seed nodes of a Redis Cluster, used instead of `redis_url`.
        presence: how often processes that share a Redis send heartbeats and check their sessions.
        processes: number of relay processes.
        shared_port: whether other processes listen on the same port.
        rhythm: ping intervals; the defaults match other implementations (spec rmb 5.7).
        retention: age and size limits of the mailboxes of offline twins.
        operating: shutdown and monitoring settings.
        log_format: see `rmb_peer.runtime.logs`.
        debug: log level: 0 info, 1 debug, 2 trace.
        redis_fsync: when the embedded Redis syncs its writes to disk.
        network: the named network to create or to join.
        stated_memory: the settings that replace what an own Redis hides.
        file: the configuration file that these settings are from.
    """

    domains: tuple[str, ...] = ()
    redis_url: str | None = field(default=None, repr=False)  # may hold a password
    data_folder: Path = DATA_FOLDER
    redis_bytes_max: int | None = None
    sessions_max: int = WORKERS * USERS_PER_WORKER
    listen_host: str = LISTEN_HOST
    listen_port: int = LISTEN_PORT
    rate_limit: RateLimit | None = None
    limits: LimitSettings = field(default_factory=LimitSettings)
    registry: str = REGISTRY_HOSTED
    twins_max: int = TWINS_MAX
    substrate: tuple[str, ...] = ()
    catchup_blocks_max: int = CATCHUP_BLOCKS_MAX
    message_bytes_max: int = MESSAGE_BYTES_MAX
    store_patience_s: float = APPEND_S_MAX
    direct_s_max: float = 1.0
    federation: FederationSettings = field(default_factory=FederationSettings)
    inbound: InboundSettings = field(default_factory=InboundSettings)
    redis_cluster: tuple[str, ...] = field(default=(), repr=False)  # may hold passwords
    presence: Timing = field(default_factory=Timing)
    processes: int = 1
    shared_port: bool = False
    rhythm: KeepaliveSettings = field(default_factory=lambda: KeepaliveSettings(calm_s=CALM_S))
    retention: Retention = field(default_factory=Retention)
    operating: OperationSettings = field(default_factory=OperationSettings)
    log_format: LogFormat = "auto"
    debug: int = 0
    redis_fsync: Literal["always", "everysec"] = "everysec"
    registry_pin: str | None = None
    network: NetworkSettings = field(default_factory=NetworkSettings, kw_only=True)
    stated_memory: StatedMemory = field(default=NOTHING_STATED, kw_only=True)
    file: Path | None = field(default=None, compare=False, kw_only=True)


def registry_problem(config: RelayConfig) -> str | None:
    """Return why a relay of a network cannot use the configured registry; `None` if it can."""
    if config.substrate or config.registry.startswith(("ws://", "wss://")):
        return "a named network gives out its own ids, so it cannot use tfchain: remove --substrate and --registry"
    if config.registry.startswith(("http://", "https://")):
        return (
            "each relay of a named network keeps the registry itself: remove --registry. A further relay starts with "
            "--join and the output of `rmb-relay invite --relay`"
        )
    if config.registry.startswith(REGISTRY_PX):
        return (
            "the relays of a px cluster need no invitation: give each --network NAME" if config.network.join else None
        )
    if config.registry != REGISTRY_HOSTED:
        return "a named network keeps its registry in the relay's Redis: remove --registry"
    return None


HTTP_PORT = 80


def default_domains(port: int) -> frozenset[str]:
    """Return the names that a relay uses if `--domain` is not given.

    These are the machine's host name and loopback addresses, so trying out a relay needs no DNS. Other implementations
    differ: without `--domain`, they assume that every offline twin belongs to another relay (spec rmb 6.4).
    """
    host = socket.gethostname().lower()
    names = {f"localhost:{port}", f"127.0.0.1:{port}", f"[::1]:{port}", host, f"{host}:{port}"}
    if port == HTTP_PORT:
        names |= {"localhost", "127.0.0.1", "[::1]"}  # URLs omit the default port
    return frozenset(name for name in names if _is_name(name))


def _is_name(text: str) -> bool:
    try:
        return normalize_relay(text) == text
    except BadRequest:  # a host name that no record could hold
        return False
