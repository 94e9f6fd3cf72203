"""Settings and command-line flags for outbound federation."""

import argparse
import re
from dataclasses import dataclass
from urllib.parse import urlsplit

from rmb_peer.runtime.configuration.quantities import read_whole_duration
from rmb_peer.runtime.configuration.relay_values import relay_name
from rmb_peer.runtime.configuration.settings import Several, flag_type, list_type

RANKER_PERIOD_S = 3600
"""Default seconds for which a relay's failure lowers its rank when choosing among a twin's relays (spec rmb 8.2)."""

_SCHEME = re.compile("^(https?|wss?)://")

PERIOD_S_MAX = 30 * 24 * 3600
"""Maximum of `--ranker-period`, the time for which a relay's failure counts when choosing among a twin's relays."""


@dataclass(frozen=True, slots=True)
class FederationSettings:
    """Settings for forwarding envelopes to other relays.

    Attributes:
        enabled: if false, envelopes for twins of other relays are rejected.
        places: trusted URL overrides for relays that are not at `https://<name>/`.
        allow: patterns (`*.example.org`); if any are given, only matching relays are allowed, at any address.
        deny: patterns of forbidden relays.
        ranker_period_s: how long a failure lowers a relay's rank when choosing among a twin's relays.
        entries_max: the maximum number of envelopes per outbox; by default the same as per mailbox.
        bytes_max: the maximum bytes per outbox; by default sixteen full outboxes take a gigabyte.
        all_entries_max: the maximum number of envelopes in all outboxes; by default ten full ones.
        all_bytes_max: the maximum bytes in all outboxes; fits the memory of an ordinary host.
        remotes_max: the maximum number of relays with queued envelopes, since untrusted users choose the names. The
            existing network has tens.
        parallel: concurrent posts per relay, one per destination (spec rmb 6.8: four per consumer).
        connect_s_max: the connect timeout (spec rmb 6.8).
        answer_s_max: the response timeout. Other implementations allow 3 s in total, but a loaded Redis stalls for
            longer, and a timed-out post may have been accepted and is then duplicated. Waiting delays no other relay.
        retry_s_first, retry_s_max: the range of the exponential backoff; jitter shortens each delay by up to half. A
            restart takes a second, and a recovery should be noticed soon.
        open_after: the number of consecutive failures that opens the circuit breaker.
        look_s: the interval at which Redis is polled for outboxes that no process is sending from. New envelopes are
            noticed at once.
        lease_ms: the TTL of the lease that makes one process the sender of an outbox.
    """

    enabled: bool = True
    places: tuple[tuple[str, str], ...] = ()
    allow: tuple[str, ...] = ()
    deny: tuple[str, ...] = ()
    ranker_period_s: float = RANKER_PERIOD_S
    entries_max: int = 10_000
    bytes_max: int = 64 * 1024 * 1024
    all_entries_max: int = 100_000
    all_bytes_max: int = 1024 * 1024 * 1024
    remotes_max: int = 1000
    parallel: int = 4
    connect_s_max: float = 2.0
    answer_s_max: float = 10.0
    retry_s_first: float = 0.5
    retry_s_max: float = 30.0
    open_after: int = 3
    look_s: float = 1.0
    lease_ms: int = 5000


def add_federation_flags(parser: argparse.ArgumentParser) -> None:
    """Add the command-line flags for outbound federation to `parser` (those of spec rmb 8.2, and more)."""
    add = parser.add_argument_group("outbound federation").add_argument
    add(
        "--no-federation",
        action="store_true",
        help="reject messages for twins of other relays instead of forwarding them",
    )
    add(
        "--federation-map",
        action=Several,
        type=list_type(_read_url_override),
        metavar="NAME=URL",
        help="the URL of a relay that is not at https://NAME/; repeatable",
    )
    add(
        "--federation-allow",
        action=Several,
        type=list_type(_read_pattern),
        metavar="PATTERN",
        help="forward only to relays whose names match, such as *.example.org, even at private addresses; repeatable",
    )
    add(
        "--federation-deny",
        action=Several,
        type=list_type(_read_pattern),
        metavar="PATTERN",
        help="never forward to relays whose names match; repeatable",
    )
    add(
        "-p",
        "--ranker-period",
        type=flag_type(read_whole_duration, 1, PERIOD_S_MAX),
        default=RANKER_PERIOD_S,
        metavar="SECONDS",
        help="how long a relay's failure counts when choosing among a twin's relays (default: %(default)s)",
    )


def federation_settings(flags: argparse.Namespace) -> FederationSettings:
    """Build the outbound federation settings from parsed flags."""
    return FederationSettings(
        enabled=not flags.no_federation,
        places=tuple(dict(flags.federation_map or ()).items()),
        allow=tuple(flags.federation_allow or ()),
        deny=tuple(flags.federation_deny or ()),
        ranker_period_s=flags.ranker_period,
    )


def _read_url_override(text: str) -> tuple[str, str]:
    name, equals, url = text.partition("=")
    if not equals:
        raise ValueError(f"{text[:80]!r}: expected NAME=URL")
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc:
        raise ValueError("expected NAME=http://host[:port]/ or NAME=https://host[:port]/, without a password")
    if parts.query or parts.fragment or parts.port == 0:
        raise ValueError("the URL of a relay has no ? and no #, and its port is not 0")
    return relay_name(name), url if parts.path else url + "/"


def _read_pattern(text: str) -> str:
    if (
        not _SCHEME.sub("", text.lower())
        or len(text) > 253
        or not text.isascii()
        or not text.isprintable()
        or " " in text
    ):
        raise ValueError(f"{text[:80]!r} is not a pattern of relay names: expected for example *.example.org")
    return _SCHEME.sub("", text.lower()).removesuffix("/")
