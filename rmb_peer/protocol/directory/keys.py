"""Which key signs a network's directory, as far as one party knows (spec directory 8). No I/O."""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple, Self

from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import fact_of
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE, Keys
from rmb_peer.protocol.errors import InvalidSignature


class OtherRecoveryKey(InvalidSignature):
    """The network key has endorsed a second recovery key, so somebody else may hold the network key."""


class NetworkKeys(NamedTuple):
    """The keys that a party trusts. They only move forward.

    Attributes:
        network: the network key, which is the network's identity and its first signing key.
        recovery: the pinned recovery key, if there is one yet.
        generation: that of the signing key.
        replacement: the signing key, if it is no longer the network key.
    """

    network: bytes
    recovery: bytes | None = None
    generation: int = 0
    replacement: bytes | None = None

    @property
    def signing(self) -> bytes:
        """The key that must have signed each entry. When it changes, all earlier entries are void."""
        return self.replacement or self.network

    def is_later_than(self, other: Self) -> bool:
        """Return whether this signing key replaces that of `other`."""
        return (self.generation, self.signing) > (other.generation, other.signing)

    def after(self, entries: Iterable[Entry]) -> Self:
        """Return the keys after these unverified entries, of which only the first at `KEYS_PLACE` counts.

        It is ignored if it is invalid, outdated or has another recovery key; `verify` then rejects it.
        """
        if (entry := next((one for one in entries if one.place == KEYS_PLACE), None)) is not None:
            with suppress(InvalidSignature):
                stated = self._stated_by(entry)
                if not self.is_later_than(stated):
                    return stated
        return self

    def verify(self, entry: Entry) -> None:
        """Raise `InvalidSignature` unless a copy with these keys may hold the entry. Call `after` first."""
        if entry.place != KEYS_PLACE:
            entry.verify(self.signing)
        elif self._stated_by(entry) != self:
            raise InvalidSignature("the entry does not name the network's present signing key")

    def _stated_by(self, entry: Entry) -> Self:
        if not isinstance(fact := fact_of(entry), Keys) or (fact.generation == 0) != (fact.signing == self.network):
            raise InvalidSignature("the entry does not state the network's keys")
        fact.verify(self.network)
        entry.verify(fact.signing)  # otherwise a network could certify another's key, and claim its entries
        if self.recovery not in (None, fact.recovery):
            raise OtherRecoveryKey("the entry names another recovery key than the pinned one")
        replacement = fact.signing if fact.generation else None
        return self._replace(recovery=fact.recovery, generation=fact.generation, replacement=replacement)
