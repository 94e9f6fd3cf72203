"""Tracking of which published messages all readers have confirmed as stored, so that NATS may remove them."""

from collections.abc import Iterable
from typing import NamedTuple

from rmb_peer.bridges.core.subjects import matches

SUBSCRIPTIONS_MAX = 64
"""Maximum number of subscriptions that are tracked per reading twin.

Confirmations from that twin's further subscriptions are ignored.
"""

EXPIRE_S = 120.0
"""Time without a confirmation after which a reader's subscription is forgotten.

Otherwise a removed subscription would keep messages in the source stream for ever.
"""

_Filters = tuple[str, ...]


class Confirmation(NamedTuple):
    """A subscriber's acknowledgement that it has stored all matching messages of a NATS stream up to `sequence`.

    Attributes:
        newest_ns: the timestamp of the newest message covered. It is needed because a recreated stream reuses sequence
            numbers.
        heard_s: when the acknowledgement was received.
        asked: the filters of the subscription, which may be wider than those that it is served.
        overlapping: the filters of the reader's other subscriptions, which must confirm their messages too.
    """

    sequence: int
    newest_ns: int
    heard_s: float
    asked: tuple[str, ...] = ()
    overlapping: tuple[str, ...] = ()


class Confirmations:
    """Tracks which messages of a published NATS stream its subscribers have stored.

    It keeps the latest confirmation for each subscription of each configured reader (a twin).
    """

    def __init__(self, readers: Iterable[int]) -> None:
        self._readers: dict[int, dict[_Filters, tuple[_Filters, Confirmation]]] = {reader: {} for reader in readers}

    def add(self, reader: int, filters: tuple[str, ...], confirmation: Confirmation) -> None:
        """Record up to which sequence the twin `reader` has stored the messages that match the subject `filters`.

        Do nothing if that twin is not one of the stream's configured readers.
        """
        known = self._readers.get(reader)
        asked = confirmation.asked or filters
        if known is not None and (asked in known or len(known) < SUBSCRIPTIONS_MAX):
            known[asked] = (filters, confirmation)

    def expire(self, now_s: float) -> None:
        """Forget the subscriptions that have not reported their stored messages in the `EXPIRE_S` seconds before
        `now_s`.
        """
        for reader, known in self._readers.items():
            self._readers[reader] = {
                asked: (filters, one) for asked, (filters, one) in known.items() if now_s - one.heard_s < EXPIRE_S
            }

    def stored_at_most(self) -> int:
        """Return a sequence above which no message `is_stored`."""
        ends = (max((one.sequence for _, one in known.values()), default=0) for known in self._readers.values())
        return min(ends, default=0)

    def is_stored(self, subject: str, sequence: int, timestamp_ns: int) -> bool:
        """Return whether every configured reader has stored this message, so that NATS may remove it.

        Each reader must have a subscription that matches it, and all those subscriptions must have confirmed it.
        """
        for reader in self._readers:
            matching = self._matching(reader, subject)
            if not matching or any(one.sequence < sequence or one.newest_ns < timestamp_ns for one in matching):
                return False
            expected = {other for one in matching for other in one.overlapping if matches(other, subject)}
            if expected.difference(*(one.asked for one in matching)):
                return False
        return bool(self._readers)

    def not_subscribed(self, subject: str) -> int | None:
        """Find a reader that cannot confirm messages on `subject`. Return its twin id, or `None` if there is none.

        Such a reader has active subscriptions, but none of them matches the subject.
        """
        return next((one for one, known in self._readers.items() if known and not self._matching(one, subject)), None)

    def absent(self) -> list[int]:
        """Return the readers without an active subscription. No message is removed until they return."""
        return sorted(reader for reader, known in self._readers.items() if not known)

    def _matching(self, reader: int, subject: str) -> list[Confirmation]:
        return [one for filters, one in self._readers[reader].values() if any(matches(f, subject) for f in filters)]
