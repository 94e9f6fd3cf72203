"""How long, and how much, the relay keeps for sessions that are away: settings and their flags.

The defaults bound what a stranger can make the relay hold (spec rmb 10.5). An ordinary gateway never meets them: it
takes what waits for it within seconds of connecting, and its messages live half an hour at most (spec rmb 5.2).
"""

import argparse
from dataclasses import asdict, dataclass
from typing import Any, Literal

from rmb_peer.runtime.setting_values import keyword
from rmb_peer.runtime.settings import flag_type, read_positive

RETAIN_AGE_S = 7 * 24 * 3600
"""Nothing waits longer, whatever lifetime its sender wrote; gateways give half an hour at most."""

RETAIN_COUNT = 10_000
"""Envelopes of one mailbox. Other relays trim to about this number (spec rmb 6.7)."""

RETAIN_BYTES = 128 * 1024 * 1024
"""Bytes of one mailbox: eight of the largest envelopes, or 10,000 of 13 kB."""

TWIN_COUNT = 100_000
"""Envelopes of all mailboxes of a twin: ten full ones."""

TWIN_BYTES = 512 * 1024 * 1024
"""Bytes of all mailboxes of a twin: four full ones."""

TWIN_MAILBOXES = 1000
"""Mailboxes of a twin in which something waits; browsers sign in with a new session id each time."""

STORED_BYTES = 4 * 1024 * 1024 * 1024
"""Bytes of the whole store: what a machine with 8 GB can keep in memory."""

SENDER_SHARE = 25
"""Percent of a mailbox, and of the store, that one sender may fill: nobody can shut it for the others alone."""

WhenFull = Literal["refuse", "drop-oldest"]
"""An envelope that does not fit is refused, or older ones of the same mailbox are dropped for it."""


@dataclass(frozen=True, slots=True)
class Retention:
    """What is kept. All caps are inclusive: at the cap everything is kept, one more is too much.

    Attributes:
        age_s: longest time an envelope waits.
        count: envelopes of one mailbox.
        bytes: bytes of one mailbox.
        twin_count: envelopes of all mailboxes of a twin.
        twin_bytes: bytes of all mailboxes of a twin.
        twin_mailboxes: mailboxes of a twin in which something waits.
        stored_bytes: bytes of the whole store.
        when_full: what happens to an envelope that does not fit.
        sender_share: percent of a mailbox, and of the store, that one sender may fill.
    """

    age_s: int = RETAIN_AGE_S
    count: int = RETAIN_COUNT
    bytes: int = RETAIN_BYTES
    twin_count: int = TWIN_COUNT
    twin_bytes: int = TWIN_BYTES
    twin_mailboxes: int = TWIN_MAILBOXES
    stored_bytes: int = STORED_BYTES
    when_full: WhenFull = "refuse"
    sender_share: int = SENDER_SHARE

    def share_of(self, most: int, *, of_mailbox: bool = False) -> int:
        """What one sender may have of a limit, at least 1. Where the oldest make room, it may fill a mailbox alone: its
        own oldest would go first."""
        percent = 100 if of_mailbox and self.when_full == "drop-oldest" else self.sender_share
        return max(1, most * percent // 100)

    def value(self, limit: str) -> int:
        """How much a limit of `base.Limit` allows."""
        limits = {
            "count": self.count,
            "bytes": self.bytes,
            "twin_count": self.twin_count,
            "twin_bytes": self.twin_bytes,
            "mailboxes": self.twin_mailboxes,
            "store": self.stored_bytes,
            "share": self.sender_share,
            "twin_share": self.sender_share,
            "store_share": self.sender_share,
        }
        return limits[limit]

    def well_known(self) -> dict[str, Any]:
        """What `/.well-known/rmb` tells of it."""
        return asdict(self)


def add_retention_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags, as a group of their own."""
    positive = flag_type(read_positive)
    group = parser.add_argument_group("what is kept for those who are away")

    def add(flag: str, metavar: str, default: int, text: str) -> None:
        group.add_argument(flag, type=positive, metavar=metavar, default=default, help=f"{text} (default: %(default)s)")

    add("--retain-age", "SECONDS", RETAIN_AGE_S, "longest time a message waits, whatever lifetime it has")
    add("--retain-count", "COUNT", RETAIN_COUNT, "most messages that wait for one session")
    add("--retain-bytes", "BYTES", RETAIN_BYTES, "most bytes that wait for one session")
    add("--stored-count-per-twin", "COUNT", TWIN_COUNT, "most messages that wait for all sessions of a twin")
    add("--stored-bytes-per-twin", "BYTES", TWIN_BYTES, "most bytes that wait for all sessions of a twin")
    add("--mailboxes-per-twin", "COUNT", TWIN_MAILBOXES, "most sessions of a twin for which something waits")
    add("--stored-bytes", "BYTES", STORED_BYTES, "most bytes that wait for anybody")
    group.add_argument(
        "--sender-share",
        type=flag_type(_percent),
        default=SENDER_SHARE,
        metavar="PERCENT",
        help="how much of that one sender may fill for sessions that are away: a twin, or all twins of one public "
        "address; 100 for no such limit (default: %(default)s)",
    )
    group.add_argument(
        "--when-full",
        type=keyword,
        choices=("refuse", "drop-oldest"),
        default="refuse",
        help="a message for which there is no room is refused, or the oldest of the same session are dropped for it; "
        "whoever sent the one that is lost is told (default: %(default)s)",
    )


def _percent(text: str) -> int:
    value = read_positive(text)
    if value > 100:
        raise ValueError(f"{text[:20]!r} is no percentage from 1 to 100")
    return value


def retention_of(flags: argparse.Namespace) -> Retention:
    """What the flags say."""
    return Retention(
        age_s=flags.retain_age,
        count=flags.retain_count,
        bytes=flags.retain_bytes,
        twin_count=flags.stored_count_per_twin,
        twin_bytes=flags.stored_bytes_per_twin,
        twin_mailboxes=flags.mailboxes_per_twin,
        stored_bytes=flags.stored_bytes,
        when_full=flags.when_full,
        sender_share=flags.sender_share,
    )
