"""The operator's limits for strangers: every limit, its flag and its default.

The defaults are for a relay that is open to the internet. An ordinary gateway never reaches one.
"""

import argparse
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, TypeVar

from relay.limits.client_address import LOOPBACK, Network, parse_network
from relay.limits.token_bucket import Rate
from relay.signin.admission import MODES, Mode, parse_twin
from rmb_peer.runtime.setting_values import keyword
from rmb_peer.runtime.settings import Several, flag_type, list_type, path_type, read_positive

RATE_MESSAGES = Rate(50_000, 500_000)
"""More than a gateway can sign (about 10,000 a second and core), and more than half of what one process of the relay
can carry. Ten seconds of it at once, so that a gateway that restarts with a full outbox is not slowed down."""

RATE_BYTES = Rate(128 * 1024 * 1024, 1280 * 1024 * 1024)
"""A line of 1 Gbit/s carries 119 MiB a second; ten seconds of it at once."""

SLOW_S_MAX = 10.0
"""How long a message of a twin that is too fast is held back before it is refused. Long enough to even out a spike, and
well below the 40 s after which a client without an answer closes the connection (spec rmb 5.7)."""

SESSIONS_PER_TWIN = 256
"""A gateway has one; each direct client or browser tab of a service has one. Enough for the tabs of a small company."""

CONNECTIONS_PER_ADDRESS = 1000
"""Enough for a company behind one address of a NAT. At about 50 KB for an open connection it is 50 MB."""

HANDSHAKE_S = 10.0
"""Time for the TLS handshake, and again for the head of the first request: many slow round trips, and as long as our
gateway waits for its side of it."""

BODY_S = 30.0
"""Time for a posted body: ten times what other relays wait before they give up (spec rmb 6.8)."""

SILENT_MAX = 4096
"""Connections without a request under way; the oldest makes room for a new one. So 400 new connections a second have
ten seconds each, and an attacker needs a thousand times as many to leave an honest client no time for a request."""

_OFF = "none"
_UNITS = {"": 1, "KiB": 1024, "MiB": 1024**2, "GiB": 1024**3}
_RATE = re.compile(r"([0-9]{1,15})(KiB|MiB|GiB)?(?:/s)?(?:,([0-9]{1,15})(KiB|MiB|GiB)?)?")
_BURST_S = 10

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class LimitSettings:
    """Every limit that concerns strangers. `None` means no limit.

    Attributes:
        rate_messages, rate_bytes: what a twin may send, see `twin_rates`.
        slow_s_max: how long a message is held back before it is refused.
        sessions_per_twin: session ids of one twin that may be connected at once.
        connections_per_address: connections of one address; of IPv6, of one /64.
        uncounted: addresses without that limit. Loopback is the operator or a proxy.
        handshake_s: for TLS, and for the head of a request.
        body_s: for a posted body, and for reading an answer.
        silent_max: connections without a request.
        admission: who may sign in, see `admission`.
        admission_scope: "sign-in", or "all": ids, records and mailboxes, too.
        admit: twins on the list.
        admit_file: more of them, one per line.
        ticket_file: hashes of tickets, one per line.
        trusted_proxies: whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
        tls_certificate: PEM; `None` means no TLS here.
        tls_key: PEM; `None` means that the file of the certificate holds it.
        registry_read: who may read a registry that is hosted here: "all", or "members", who may sign in.
        registry_read_from: addresses that may read it besides members.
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

    def well_known(self) -> dict[str, Any]:
        """What `/.well-known/rmb` tells clients: the limits that concern them, and not whom the operator trusts."""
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
    """Add the flags for all of them, in groups of their own."""
    add = parser.add_argument_group("limits for strangers; 'none' takes one away").add_argument
    rate, count, seconds = flag_type(parse_rate), flag_type(read_positive), flag_type(_seconds)
    networks, path = list_type(parse_network), path_type
    add(
        "--rate-messages",
        type=_or_none("rate", rate),
        default=RATE_MESSAGES,
        metavar="N/s[,BURST]",
        help=f"messages that a twin may send per second, and at once after a pause (default: {RATE_MESSAGES})",
    )
    add(
        "--rate-bytes",
        type=_or_none("rate", rate),
        default=RATE_BYTES,
        metavar="N/s[,BURST]",
        help="their bytes, for example 10MiB/s,100MiB (default: 128MiB/s,1280MiB)",
    )
    add(
        "--slow-max",
        type=seconds,
        default=SLOW_S_MAX,
        metavar="SECONDS",
        help="a twin that is faster is slowed down for this long, then refused (default: %(default)g)",
    )
    add(
        "--sessions-per-twin",
        type=_or_none("number", count),
        default=SESSIONS_PER_TWIN,
        metavar="N",
        help="sessions of one twin that may be connected at once (default: %(default)s)",
    )
    add(
        "--connections-per-address",
        type=_or_none("number", count),
        default=CONNECTIONS_PER_ADDRESS,
        metavar="N",
        help="connections from one IPv4 address, or one /64 of IPv6; loopback is not counted (default: %(default)s)",
    )
    add(
        "--uncounted",
        action=Several,
        type=networks,
        metavar="CIDR",
        help="addresses without that limit, such as a large site of yours; repeatable",
    )
    add(
        "--handshake-max",
        type=seconds,
        default=HANDSHAKE_S,
        metavar="SECONDS",
        help="time for the TLS handshake, and for the head of a request (default: %(default)g)",
    )
    add(
        "--body-max",
        type=seconds,
        default=BODY_S,
        metavar="SECONDS",
        help="time for a posted body (default: %(default)g)",
    )
    add(
        "--silent-connections",
        type=count,
        default=SILENT_MAX,
        metavar="N",
        help="connections without a request; the oldest makes room for a new one (default: %(default)s)",
    )
    add = parser.add_argument_group("who may sign in").add_argument
    add(
        "--admission",
        type=keyword,
        choices=MODES,
        default="open",
        help="every twin, those on a list, or those with a ticket (default: %(default)s)",
    )
    add(
        "--admission-scope",
        type=keyword,
        choices=("all", "sign-in"),
        default="all",
        help="whether others get no id, record and mailbox either, or only may not sign in (default: %(default)s)",
    )
    add(
        "--registry-read",
        type=keyword,
        choices=("all", "members"),
        default="all",
        help="who may read the registry that this relay hosts: everybody, or who may sign in (default: %(default)s)",
    )
    add(
        "--registry-read-from",
        action=Several,
        type=networks,
        metavar="CIDR",
        help="addresses that may read it besides members, such as other relays that use it; repeatable",
    )
    add(
        "--admit",
        action=Several,
        type=list_type(parse_twin),
        metavar="TWIN",
        help="a twin on the list; with tickets, one that needs none; repeatable",
    )
    add("--admit-file", type=path, metavar="FILE", help="more of them, one per line; read again when it changes")
    add(
        "--ticket-file",
        type=path,
        metavar="FILE",
        help="tickets besides those of `rmb-relay invite`: SHA-256 of each, one per line, as `printf %%s TICKET | "
        "sha256sum` writes it; read again when it changes",
    )
    add = parser.add_argument_group("TLS and proxies").add_argument
    add(
        "--tls-cert",
        type=path,
        metavar="FILE",
        help="certificate chain in PEM form: speak TLS; read again when it changes",
    )
    add("--tls-key", type=path, metavar="FILE", help="its private key (default: in the same file)")
    add(
        "--trusted-proxy",
        action=Several,
        type=networks,
        metavar="CIDR",
        help="web servers in front, whose X-Forwarded-For and X-Forwarded-Proto are believed; repeatable (default: "
        "none)",
    )


def read_limit_flags(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> LimitSettings:
    """The settings that flags stand for.

    Raises:
        SystemExit: they do not fit together.
    """
    listed = bool(flags.admit or flags.admit_file)
    if listed and flags.admission == "open":
        parser.error("--admit and --admit-file need --admission list (or ticket)")
    if flags.ticket_file and flags.admission != "ticket":
        parser.error("--ticket-file needs --admission ticket")
    if flags.admission == "list" and not listed:
        parser.error("--admission list needs --admit or --admit-file, or nobody could sign in")
    if flags.registry_read == "members" and flags.admission == "open":
        parser.error("--registry-read members needs --admission list or ticket, or everybody is a member")
    if flags.registry_read_from and flags.registry_read != "members":
        parser.error("--registry-read-from needs --registry-read members")
    if flags.tls_key and not flags.tls_cert:
        parser.error("--tls-key needs --tls-cert")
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
        admission=flags.admission,
        admission_scope=flags.admission_scope,
        admit=frozenset(flags.admit or ()),
        admit_file=flags.admit_file,
        ticket_file=flags.ticket_file,
        trusted_proxies=tuple(flags.trusted_proxy or ()),
        tls_certificate=flags.tls_cert,
        tls_key=flags.tls_key,
        registry_read=flags.registry_read,
        registry_read_from=tuple(flags.registry_read_from or ()),
    )


def parse_rate(text: str) -> Rate:
    """Read `N/s` or `N/s,BURST`; without a burst it is ten seconds' worth.

    Raises:
        ValueError: it is neither; the text says what is expected.
    """
    match = _RATE.fullmatch(text.strip())
    if match:
        per_s = int(match[1]) * _UNITS[match[2] or ""]
        burst = per_s * _BURST_S if match[3] is None else int(match[3]) * _UNITS[match[4] or ""]
        if per_s > 0 and burst > 0:
            return Rate(per_s, burst)
    raise ValueError(f"{text[:40]!r} is no rate: expected N/s or N/s,BURST, such as 100/s,1000 or 10MiB/s; or none")


def _seconds(text: str) -> float:
    if not re.fullmatch(r"[0-9]{1,6}(\.[0-9]{1,6})?", text) or float(text) <= 0:
        raise ValueError(f"{text[:20]!r} is no number of seconds above 0")
    return float(text)


def _or_none(kind: str, read: Callable[[str], T]) -> Callable[[str], T | None]:
    def convert(text: str) -> T | None:
        return None if keyword(text) == _OFF else read(text)

    convert.__name__ = kind
    return convert
