"""Settings and command-line flags for inbound federation."""

import argparse
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from relay.federation.inbound.allowlist import Listed, parse_listed
from rmb_peer.runtime.configuration.quantities import read_integer
from rmb_peer.runtime.configuration.setting_values import several
from rmb_peer.runtime.configuration.settings import Several, flag_type, path_type

POSTS_PER_MINUTE = 30_000
"""Default limit on messages that one remote relay may post to this one per minute, even in a single burst.

This is 500 a second, several times the total traffic of the existing RMB network.
"""

PARTNER_PER_S = 200
"""Default limit on the messages per second from one partner network: little enough for a machine with two cores."""


@dataclass(frozen=True, slots=True)
class InboundSettings:
    """Settings for inbound federation: which relays may post, at what rate, and this relay's key.

    Attributes:
        open_to_all: accept unsigned posts from any relay.
        listed: relays whose unsigned posts are accepted.
        posts_per_minute: the rate limit per relay, or per address for unidentified relays.
        key_file: the file with this relay's secret key; `None` keeps the key in Redis.
        partner_per_s: the rate limit per partner network and process.
    """

    open_to_all: bool = False
    listed: tuple[Listed, ...] = ()
    posts_per_minute: int = POSTS_PER_MINUTE
    key_file: Path | None = None
    partner_per_s: int = PARTNER_PER_S

    def well_known(self, name: str) -> dict[str, Any]:
        """Return the `federation` object of `/.well-known/rmb`, which tells other relays how they may send envelopes
        here.

        `name` is the name under which this relay signs its own requests.
        """
        from relay.federation.signature import CLOCK_S_MAX  # lazy, to load its libraries only when needed

        unsigned = "accepted" if self.open_to_all else "listed" if self.listed else "refused"
        return {
            "name": name,
            "unsigned": unsigned,
            "link": True,
            "clock_s_max": CLOCK_S_MAX,
            "rate": {"count": self.posts_per_minute, "window_s": 60},
        }


def add_inbound_flags(parser: argparse.ArgumentParser) -> None:
    """Add the command-line flags for inbound federation to `parser`."""
    add = parser.add_argument_group("inbound federation").add_argument
    add(
        "--federation-open",
        action="store_true",
        help="accept unsigned messages from any relay",
    )
    add(
        "--federation-from",
        action=Several,
        nargs="+",
        type=flag_type(_read_listed),
        metavar="NAME[=NETWORK]",
        help="accept unsigned messages from this relay if they come from an address that its name resolves to, "
        "or from the given comma-separated networks; repeatable",
    )
    add(
        "--federation-rate",
        type=flag_type(read_integer, 1, 999_999_999),
        default=POSTS_PER_MINUTE,
        metavar="COUNT",
        help="maximum number of messages that one remote relay may post per minute (default: %(default)s)",
    )
    add(
        "--partner-rate",
        type=flag_type(read_integer, 1, 999_999_999),
        default=PARTNER_PER_S,
        metavar="COUNT",
        help="maximum number of messages per second that each process reads from one partner network (default: "
        "%(default)s)",
    )
    add(
        "--key-file",
        type=path_type,
        metavar="FILE",
        help="the key with which this relay authenticates to other relays, from `rmb-peer keys new --out FILE`; must "
        "be readable only by its owner (default: a key stored in Redis)",
    )


def inbound_settings(flags: argparse.Namespace) -> InboundSettings:
    """Build the inbound federation settings from parsed flags."""
    return InboundSettings(
        open_to_all=flags.federation_open,
        listed=tuple(dict.fromkeys(flags.federation_from or ())),
        posts_per_minute=flags.federation_rate,
        key_file=flags.key_file,
        partner_per_s=flags.partner_rate,
    )


def _read_listed(text: str) -> tuple[Listed, ...]:
    """Parse a value of `--federation-from`, which lists the relays that may send envelopes without signing.

    The value is either one relay with its IP networks, or several relay names.
    """
    return tuple(map(parse_listed, (text,) if "=" in text else several(text) or ("",)))
