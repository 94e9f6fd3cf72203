"""Limits and access settings for untrusted clients, with their flags and defaults.

The defaults suit a relay that is open to the internet. An ordinary gateway never reaches any of them.
"""

import argparse
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, TypeVar, get_args

from relay.limits.client_address import LOOPBACK, Network, parse_network
from relay.signin.admission import MODES, IdRecovery, Mode, parse_entry, split_entries
from rmb_peer.runtime.configuration.quantities import read_duration, read_size
from rmb_peer.runtime.configuration.setting_values import keyword
from rmb_peer.runtime.configuration.settings import Several, flag_type, list_type, path_type, read_positive
from rmb_peer.runtime.token_bucket import Rate

RATE_MESSAGES = Rate(50_000, 500_000)
"""Default message rate limit per twin.

It is more than a gateway can sign (about 10,000 per second and core), and more than half of what one relay process can
forward. The burst is ten seconds' worth, so that a gateway that restarts with a full outbox is not throttled.
"""

RATE_BYTES = Rate(128 * 1024 * 1024, 1280 * 1024 * 1024)
"""Default byte rate limit per twin: just above 1 Gbit/s (119 MiB/s), with a burst of ten seconds' worth."""

SLOW_S_MAX = 10.0
"""Default time for which a message over the rate limit is delayed before it is rejected.

It is long enough to absorb a spike, and well below the 40 s after which a client without a response closes the
connection (spec rmb 5.7).
"""

SESSIONS_PER_TWIN = 256
"""Default limit on the concurrent sessions of one twin.

Each gateway, direct client or browser tab uses one session, so the default is enough for a small company.
"""

CONNECTIONS_PER_ADDRESS = 1000
"""Default connection limit per address: enough for a company behind NAT. About 50 MB, at 50 KB per connection."""

HANDSHAKE_S = 10.0
"""Default timeout of the TLS handshake, and separately of the first request's headers.

It allows many slow round trips, and equals the gateway's own handshake timeout.
"""

BODY_S = 30.0
"""Default timeout for receiving a POST body: ten times the timeout of other relays (spec rmb 6.8)."""

SILENT_MAX = 4096
"""Default limit on idle connections, which have no request in progress. At the limit, a new one evicts the oldest.

With 400 new idle connections per second, each lasts about ten seconds before it is evicted. An attacker would need a
thousand times that rate to evict a legitimate client before it can send a request.
"""

_OFF = "none"
_TIMEOUT_S_MAX = 1_000_000
_RATE_MAX = 10**15 * 1024**3
_BURST_S = 10

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class LimitSettings:
    """All limits and access settings that apply to untrusted clients. For a limit, `None` means unlimited.

    Attributes:
        rate_messages, rate_bytes: rate limits per twin; see `twin_rates`.
        slow_s_max: how long a message over the rate limit is delayed before it is rejected.
        sessions_per_twin: maximum concurrent sessions of one twin.
        connections_per_address: maximum connections from one IPv4 address or IPv6 /64.
        uncounted: addresses exempt from that limit. Loopback clients are the operator or a proxy.
        handshake_s: timeout of the TLS handshake, and of a request's headers.
        body_s: timeout for receiving a POST body, and for the client to read a response.
        silent_max: maximum connections with no request in progress.
        admission: which twins may connect; see `admission`.
        admission_scope: "sign-in" restricts only connecting; "all" also restricts ids, records and mailboxes.
        admit: twins on the allow list.
        admit_file: file with more such twins, one per line.
        ticket_file: file with ticket hashes, one per line.
        trusted_proxies: proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` headers are trusted.
        tls_certificate: PEM file; `None` disables TLS.
        tls_key: PEM file; `None` means that the certificate file contains the key.
        tls_own: whether the relay creates a self-signed certificate, instead of using `tls_certificate`.
        registry_read: who may read a registry hosted here: "all", or "members" (twins that may connect).
        registry_read_from: addresses that may read the registry in addition to members.
        admit_accounts: the twins in `admit` that are listed with their account, as pairs of id and account.
        id_recovery: which free ids an account may take back without being listed with them.
    """

    rate_messages: Rate | None = RATE_MESSAGES
    rate_bytes: Rate | None = RATE_BYTES
    slow_s_max: float = SLOW_S_MAX
    sessions_per_twin: int | None = SESSIONS_PER_TWIN
    connections_per_address: int | None = CONNECTIONS_PER_ADDRESS
    uncounted: tuple[Network, ...] = LOOPBACK
    handshake_s: float = HANDSHAKE_S
    body_s: float = BODY_S
    silent_max: int = SILENT_MAX
    admission: Mode = "open"
    admission_scope: Literal["all", "sign-in"] = "all"
    admit: frozenset[int] = frozenset()
    admit_file: Path | None = None
    ticket_file: Path | None = None
    trusted_proxies: tuple[Network, ...] = ()
    tls_certificate: Path | None = None
    tls_key: Path | None = None
    registry_read: Literal["all", "members"] = "all"
    registry_read_from: tuple[Network, ...] = ()
    tls_own: bool = False
    admit_accounts: frozenset[tuple[int, bytes]] = frozenset()
    id_recovery: IdRecovery = "auto"

    def well_known(self) -> dict[str, Any]:
        """Return the limits that `/.well-known/rmb` publishes to clients. Trusted addresses and twins are omitted."""
        return {
            "rate_messages": _shown(self.rate_messages),
            "rate_bytes": _shown(self.rate_bytes),
            "slow_s_max": self.slow_s_max,
            "sessions_per_twin": self.sessions_per_twin,
            "connections_per_address": self.connections_per_address,
            "handshake_s": self.handshake_s,
            "body_s": self.body_s,
            "silent_connections_max": self.silent_max,
            "admission": self.admission,
        }


def _shown(rate: Rate | None) -> dict[str, float] | None:
    return None if rate is None else {"per_s": rate.per_s, "burst": rate.burst}


def add_limit_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags for limits, admission, TLS and proxies to a parser, each kind in its own group."""
    add = parser.add_argument_group(
        "limits for untrusted clients ('none' disables a rate, session or per-address limit)"
    ).add_argument
    rate = flag_type(parse_rate)
    count = flag_type(read_positive)
    seconds = flag_type(read_duration, 0, _TIMEOUT_S_MAX, positive=True)
    networks = list_type(parse_network)
    path = path_type
    add(
        "--rate-messages",
        type=_or_none("rate", rate),
        default=RATE_MESSAGES,
        metavar="N/s[,BURST]",
        help=f"message rate limit per twin, and its burst size (default: {RATE_MESSAGES})",
    )
    add(
        "--rate-bytes",
        type=_or_none("rate", rate),
        default=RATE_BYTES,
        metavar="N/s[,BURST]",
        help="byte rate limit per twin and its burst size, for example 10MiB/s,100MiB (default: 128MiB/s,1280MiB)",
    )
    add(
        "--slow-max",
        type=seconds,
        default=SLOW_S_MAX,
        metavar="SECONDS",
        help="how long a message over the rate limit is delayed before it is rejected (default: %(default)g)",
    )
    add(
        "--sessions-per-twin",
        type=_or_none("number", count),
        default=SESSIONS_PER_TWIN,
        metavar="N",
        help="maximum concurrent sessions per twin (default: %(default)s)",
    )
    add(
        "--connections-per-address",
        type=_or_none("number", count),
        default=CONNECTIONS_PER_ADDRESS,
        metavar="N",
        help="maximum connections per IPv4 address or IPv6 /64; loopback is exempt (default: %(default)s)",
    )
    add(
        "--uncounted",
        action=Several,
        type=networks,
        metavar="CIDR",
        help="addresses exempt from --connections-per-address, such as a large site of yours; repeatable",
    )
    add(
        "--handshake-max",
        type=seconds,
        default=HANDSHAKE_S,
        metavar="SECONDS",
        help="timeout of the TLS handshake, and of a request's headers (default: %(default)g)",
    )
    add(
        "--body-max",
        type=seconds,
        default=BODY_S,
        metavar="SECONDS",
        help="timeout for receiving a POST body (default: %(default)g)",
    )
    add(
        "--silent-connections",
        type=count,
        default=SILENT_MAX,
        metavar="N",
        help="maximum connections with no request in progress; a new one evicts the oldest (default: %(default)s)",
    )
    add = parser.add_argument_group("access control").add_argument
    add(
        "--admission",
        type=keyword,
        choices=MODES,
        help="which twins may connect: all, those on the allow list, or those with a ticket (default: ticket in a "
        "network; otherwise open, and a new relay with its own registry then serves only this machine)",
    )
    add(
        "--admission-scope",
        type=keyword,
        choices=("all", "sign-in"),
        default="all",
        help="what twins that --admission rejects are denied: 'sign-in' only connections, 'all' also an id, a "
        "registry record and a mailbox (default: %(default)s)",
    )
    add(
        "--registry-read",
        type=keyword,
        choices=("all", "members"),
        default="all",
        help="who may read this relay's registry: all clients, or twins that may connect (default: %(default)s)",
    )
    add(
        "--registry-read-from",
        action=Several,
        type=networks,
        metavar="CIDR",
        help="addresses, such as other relays, that may read the registry despite --registry-read members; repeatable",
    )
    add(
        "--admit",
        action=Several,
        type=list_type(parse_entry),
        metavar="TWIN",
        help="add a twin to the allow list, as ID or ID=ACCOUNT; with --admission ticket it needs no ticket. Only "
        "that account gets the id back if the registry loses it; repeatable",
    )
    add(
        "--id-recovery",
        type=keyword,
        choices=get_args(IdRecovery),
        default="auto",
        help="which ids an admitted client may take back if the registry has no record of them: 'auto' those not on "
        "the allow list, 'off' none; with 'all', any client may also take a listed id (default: %(default)s)",
    )
    add("--admit-file", type=path, metavar="FILE", help="allow list, one twin per line; reloaded when it changes")
    add(
        "--ticket-file",
        type=path,
        metavar="FILE",
        help="tickets accepted in addition to those of `rmb-relay invite`: one SHA-256 per line, as printed by "
        "`printf %%s TICKET | sha256sum`; reloaded when it changes",
    )
    add = parser.add_argument_group("TLS and proxies").add_argument
    add(
        "--tls",
        type=keyword,
        choices=("own", "off"),
        help="own: enable TLS with a self-signed certificate in the data directory; invitations pin its key. "
        "off: no TLS, as behind a reverse proxy (default: off; own for a new --network)",
    )
    add(
        "--tls-cert",
        type=path,
        metavar="FILE",
        help="enable TLS with this PEM certificate chain; reloaded when it changes",
    )
    add("--tls-key", type=path, metavar="FILE", help="TLS private key (default: in the --tls-cert file)")
    add(
        "--trusted-proxy",
        action=Several,
        type=networks,
        metavar="CIDR",
        help="reverse proxies whose X-Forwarded-For and X-Forwarded-Proto are trusted; repeatable (default: none)",
    )


def read_limit_flags(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> LimitSettings:
    """Build the limit settings from parsed flags.

    Raises:
        SystemExit: the flags contradict each other.
    """
    admission: Mode = flags.admission or "open"
    listed = bool(flags.admit or flags.admit_file)
    if listed and admission == "open":
        parser.error("--admit and --admit-file need --admission list (or ticket)")
    if flags.ticket_file and admission != "ticket":
        parser.error("--ticket-file needs --admission ticket")
    if admission == "list" and not listed:
        parser.error("--admission list needs --admit or --admit-file, or no twin could connect")
    if flags.registry_read == "members" and admission == "open":
        parser.error("--registry-read members needs --admission list or ticket, or every twin is a member")
    if flags.registry_read_from and flags.registry_read != "members":
        parser.error("--registry-read-from needs --registry-read members")
    if flags.tls and flags.tls_cert:
        parser.error(f"give either --tls {flags.tls} or --tls-cert, not both")
    if flags.tls_key and not flags.tls_cert:
        parser.error("--tls-key needs --tls-cert")
    admit, admit_accounts = split_entries(flags.admit or ())
    return LimitSettings(
        rate_messages=flags.rate_messages,
        rate_bytes=flags.rate_bytes,
        slow_s_max=flags.slow_max,
        sessions_per_twin=flags.sessions_per_twin,
        connections_per_address=flags.connections_per_address,
        uncounted=(*LOOPBACK, *(flags.uncounted or ())),
        handshake_s=flags.handshake_max,
        body_s=flags.body_max,
        silent_max=flags.silent_connections,
        admission=admission,
        admission_scope=flags.admission_scope,
        admit=admit,
        admit_accounts=admit_accounts,
        id_recovery=flags.id_recovery,
        admit_file=flags.admit_file,
        ticket_file=flags.ticket_file,
        trusted_proxies=tuple(flags.trusted_proxy or ()),
        tls_certificate=flags.tls_cert,
        tls_key=flags.tls_key,
        tls_own=flags.tls == "own",
        registry_read=flags.registry_read,
        registry_read_from=tuple(flags.registry_read_from or ()),
    )


def parse_rate(text: str) -> Rate:
    """Parse a rate of the form `N/s` or `N/s,BURST`. The burst defaults to ten seconds' worth.

    Raises:
        ValueError: the text has neither form.
    """
    rate, comma, burst = text.strip().partition(",")
    with suppress(ValueError):
        per_s = read_size(rate.removesuffix("/s"), 1, _RATE_MAX)
        return Rate(per_s, read_size(burst, 1, _RATE_MAX) if comma else per_s * _BURST_S)
    raise ValueError(f"{text[:40]!r} is not a rate: expected N/s or N/s,BURST, such as 100/s,1000 or 10MiB/s; or none")


def _or_none(kind: str, read: Callable[[str], T]) -> Callable[[str], T | None]:
    def convert(text: str) -> T | None:
        return None if keyword(text) == _OFF else read(text)

    convert.__name__ = kind
    return convert
