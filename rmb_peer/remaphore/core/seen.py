"""In-memory detection of replayed messages. Each message is remembered until its timestamp is too old to accept."""

import hashlib
import heapq

SEEN_MAX = 100_000
"""Maximum number of messages remembered for replay detection (about 20 MB).

The tolerance for clock skew (`allow_skew`) determines how long each is remembered. With its default, this limit allows
16,000 messages a second, about what one core can verify.
"""


def key_of(sender: bytes, signed: bytes) -> bytes:
    """Return a message's deduplication key: the SHA-256 of the sender's public key and the signed bytes.

    The signature is excluded, so a second signature over the same bytes is still a duplicate.
    """
    return hashlib.sha256(sender + signed).digest()


class SeenSet:
    """A bounded record of recently received messages, for replay detection. Each entry has an expiry time.

    When it is full, new messages are rejected, because evicting entries would allow replays. Only known peers can fill
    it.
    """

    def __init__(self, limit: int = SEEN_MAX) -> None:
        self._limit = limit
        self._keys: set[bytes] = set()
        self._expiries: list[tuple[int, bytes]] = []

    def __len__(self) -> int:
        return len(self._keys)

    def __contains__(self, key: bytes) -> bool:
        return key in self._keys

    def forget(self, key: bytes) -> None:
        """Remove the message with this `key_of`, so that another copy of it counts as new."""
        self._keys.discard(key)

    def first_time(self, sender: bytes, signed: bytes, until_ns: int, now_ns: int) -> bool:
        """Record a received message for replay detection, and return true if this is the first time it was seen.

        Args:
            sender: the sender's public key.
            signed: the message bytes that the signature covers.
            until_ns: when to forget the message, because it would then be rejected as too old anyway.
            now_ns: the current time.

        Raises:
            Full: the message is new, but the set is full.
        """
        while self._expiries and self._expiries[0][0] < now_ns:
            self._keys.discard(heapq.heappop(self._expiries)[1])
        key = key_of(sender, signed)
        if key in self._keys:
            return False
        if len(self._keys) >= self._limit:
            raise Full(f"more than {self._limit} messages within the time window")
        self._keys.add(key)
        heapq.heappush(self._expiries, (until_ns, key))
        return True


class Full(Exception):
    """The set of messages remembered for replay detection is full, so a new message cannot be accepted."""
