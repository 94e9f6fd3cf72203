"""The configuration of a relay."""

import socket
from dataclasses import dataclass, field
from pathlib import Path

from relay.federation.inbound.settings import InboundSettings
from relay.federation.settings import FederationSettings
from relay.limits.settings import LimitSettings
from relay.limits.windows import RateLimit
from relay.mailboxes.base import APPEND_S_MAX
from relay.mailboxes.retention import Retention
from relay.settings.operating import Operating
from relay.store.settings import Timing
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.heartbeat import Rhythm
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.registry.tfchain.following import CATCHUP_BLOCKS_MAX
from rmb_peer.runtime.logs import LogFormat

WORKERS = 500
USERS_PER_WORKER = 1000
"""Their product is how many sessions may be connected (spec rmb 8.2); there are no such workers here."""

LISTEN_HOST = "::"
LISTEN_PORT = 8080
"""All addresses, IPv4 included, port 8080 (spec rmb 8.2)."""

REGISTRY_PX = "px:"
REGISTRY_HOSTED = "hosted"
"""The relay keeps the registry of twins itself, in its store."""

TWINS_MAX = 1_000_000
"""Accounts with an id: about 1 GB of store, with records of the usual size."""

REGISTRY_NONE = "none"
"""No registry: no twin is known, so nobody can sign in."""


CALM_S = 10.0
"""How long few messages may wait for the ping that confirms them. Existing gateways log an error for each ping."""


@dataclass(frozen=True, slots=True)
class RelayConfig:
    """Everything that can be chosen.

    Attributes:
        domains: names under which twins list this relay; empty means names of this machine, see `default_domains`.
        redis_url: the store; `None` starts one in `data_folder`.
        data_folder: of the embedded store.
        redis_bytes_max: memory that it may fill; 0: no limit, `None`: a part of the machine's.
        sessions_max: sessions connected at once; 500 workers of 1000 users (spec rmb 8.2).
        listen_host, listen_port: where to listen; port 0 picks a free one.
        rate_limit: `None` means none, as in other relays.
        limits: every other limit that concerns strangers, admission, TLS and proxies.
        registry: "hosted", "none", `px:` and the configuration file of a px member, or the URL of a registry.
        twins_max: ids that a hosted registry gives.
        substrate: nodes of tfchain, preferred first; when there are any, they are the registry.
        catchup_blocks_max: missed blocks of the chain that are asked for one by one (spec rmb 7.5).
        message_bytes_max: largest envelope; what other implementations can read (spec rmb 2.2).
        store_patience_s: how long an envelope waits for a store that does not answer; then its sender is told.
        direct_s_max: how long an envelope that was handed over without the store may stay unacknowledged; then it is
            stored. The default is several round trips around the world.
        federation: how envelopes for twins of other relays leave.
        inbound: which relays may post here, and by which key they recognise us.
        redis_cluster: some servers of a cluster, which is the store instead of `redis_url`.
        presence: how several processes on one store hear of each other.
        processes: how many processes are this relay.
        shared_port: whether other processes listen on the same port.
        rhythm: pings; the times of other implementations (spec rmb 5.7).
        retention: age and size limits of the mailboxes of offline twins.
        operating: stopping, and looking in from outside.
        log_format: see `rmb_peer.runtime.logs`.
        debug: 0 information, 1 debug, 2 trace.
    """

    domains: tuple[str, ...] = ()
    redis_url: str | None = field(default=None, repr=False)  # may hold a password
    data_folder: Path = Path("rmb-relay-data")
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
    rhythm: Rhythm = field(default_factory=lambda: Rhythm(calm_s=CALM_S))
    retention: Retention = field(default_factory=Retention)
    operating: Operating = field(default_factory=Operating)
    log_format: LogFormat = "auto"
    debug: int = 0


HTTP_PORT = 80


def default_domains(port: int) -> frozenset[str]:
    """The names that a relay without `--domain` answers to: this machine's, so that trying it out needs no DNS.

    Other relays treat every offline twin as foreign then (spec rmb 6.4).
    """
    host = socket.gethostname().lower()
    names = {f"localhost:{port}", f"127.0.0.1:{port}", f"[::1]:{port}", host, f"{host}:{port}"}
    if port == HTTP_PORT:
        names |= {"localhost", "127.0.0.1", "[::1]"}  # URLs leave it out
    return frozenset(name for name in names if _is_name(name))


def _is_name(text: str) -> bool:
    try:
        return normalize_relay(text) == text
    except BadRequest:  # a host name that no record could hold
        return False
