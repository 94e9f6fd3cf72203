"""Counting of the peers that have sent the message for which `remaphore wait` is waiting.

The wait ends when enough of them (the quorum) have sent it. Each peer counts once, however many messages it sends.
"""

from collections.abc import Sequence
from typing import Literal

from rmb_peer.remaphore.core.settings import Peer, Settings, allows
from rmb_peer.remaphore.core.wildcards import matches

Count = int | Literal["all", "any"]


class Impossible(ValueError):
    """`remaphore wait` cannot succeed with the peers in the configuration.

    The required number of senders must be between 1 and the number of eligible peers. If `--of` is given, it must equal
    the number of eligible peers.
    """


def group(settings: Settings, pattern: bytes, verbs: Sequence[bytes]) -> dict[bytes, Peer]:
    """Return the configured peers whose messages `remaphore wait` counts, by public key.

    Args:
        settings: provides the peers.
        pattern: a wildcard pattern that a peer's configured name must match.
        verbs: message types, of which a peer must be allowed to send at least one; empty means any type.
    """
    members: dict[bytes, Peer] = {}
    for peer in settings.peers:
        able = any(allows(peer.verbs, verb) for verb in verbs) if verbs else bool(peer.verbs)
        if able and matches(pattern, peer.destination) and settings.peer(peer.public) is peer:
            members[peer.public] = peer
    return members


class Quorum:
    """Tracks which peers have sent the message that `remaphore wait` awaits, and whether they are enough."""

    def __init__(self, members: dict[bytes, Peer], count: Count, of: int | None) -> None:
        """Create the counter, with no peer counted yet.

        Args:
            members: the peers whose messages count, by public key.
            count: how many of them must send a message: a number, `all` or `any`.
            of: the expected number of members, to catch a peer missing from the configuration.

        Raises:
            Impossible: `of` differs from the number of members, or `count` is out of range.
        """
        if of is not None and of != len(members):
            raise Impossible(f"--of {of}, but the configuration knows {len(members)} peers that can report")
        self.wanted = {"all": len(members), "any": 1}.get(count, 0) if isinstance(count, str) else count
        if self.wanted < 1 or self.wanted > len(members):
            raise Impossible(f"{self.wanted} of {len(members)} peers can never report")
        self._missing = dict(members)
        self._reported = 0

    @property
    def reached(self) -> bool:
        """Whether the required number of peers has sent the message for which `remaphore wait` is waiting."""
        return self._reported >= self.wanted

    @property
    def reported(self) -> int:
        """The number of distinct peers that have sent the message for which `remaphore wait` is waiting."""
        return self._reported

    @property
    def missing(self) -> list[Peer]:
        """The peers from which `remaphore wait` has not yet received a matching message, in configuration order."""
        return list(self._missing.values())

    def report(self, public: bytes) -> Peer | None:
        """Record that the peer with the key `public` has sent the message that `remaphore wait` awaits; return that
        peer.

        Return `None` if the peer was already recorded, or is not among the peers being waited for.
        """
        peer = self._missing.pop(public, None)
        if peer is not None:
            self._reported += 1
        return peer


def read_count(text: str) -> Count:
    """Parse `--count`, the number of peers that must send the awaited message.

    Raises:
        ValueError: the text is not a positive integer, `all` or `any`.
    """
    if text == "all" or text == "any":
        return text  # type: ignore[return-value]
    if not text.isascii() or not text.isdigit() or len(text) > 9 or int(text) < 1:
        raise ValueError
    return int(text)
