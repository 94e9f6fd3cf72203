"""A twin: who has an id, which keys it uses, where it can be reached (spec rmb 1)."""

from dataclasses import dataclass, field
from typing import NamedTuple

PREKEY_BYTES_MAX = 256
"""Of a signed prekey, which takes about 150."""


class WorkingKey(NamedTuple):
    """A key that signs in the place of a twin's account (spec sealed 8).

    Attributes:
        key: 32 bytes, like an account.
        from_s, until_s: when it counts, in Unix seconds.
        consent: its own signature, so that nobody can list somebody else's key.
    """

    key: bytes
    from_s: int
    until_s: int
    consent: bytes


class FormerRoot(NamedTuple):
    """An account that a twin has had, and its signature by which the next one took over (spec sealed 8)."""

    account: bytes
    handover: bytes


@dataclass(frozen=True, slots=True)
class Twin:
    """One entry of a registry.

    Attributes:
        id: twin id, from 1.
        account: 32 bytes, the public signing key.
        relays: names of the relays it is connected to, as `names.normalize_relay` writes them; may be empty.
        public_key: 33 bytes, the public encryption key; `None` when it wants plain payloads.
        version: grows with every change where the registry counts changes; 0 otherwise.
        keys: that sign beside the account.
        roots: earlier accounts, the oldest first.
        prekey: of its gateway, signed by itself and not checked yet; it changes without a new version.
        signed: of our own twin, when we have only a working key: the record as JSON, for a host that loses it.
    """

    id: int
    account: bytes
    relays: frozenset[str]
    public_key: bytes | None
    version: int = 0
    keys: tuple[WorkingKey, ...] = ()
    roots: tuple[FormerRoot, ...] = ()
    prekey: bytes = field(default=b"", compare=False, repr=False)
    signed: str = field(default="", compare=False, repr=False)

    def signers(self, now_s: int) -> list[bytes]:
        """The keys that speak for it at this time, the account first."""
        return [self.account, *[key.key for key in self.keys if key.from_s <= now_s < key.until_s]]

    def descends_from(self, account: bytes) -> bool:
        """Whether this is its account, or has been."""
        return account == self.account or any(root.account == account for root in self.roots)
