"""The registry entry of a twin: its id, keys and relays (spec rmb 1)."""

from dataclasses import dataclass, field
from typing import NamedTuple

PREKEY_BYTES_MAX = 256
"""Maximum size of a twin's prekey (its daily public encryption key) with its signature.

The typical size is about 150 bytes.
"""


class WorkingKey(NamedTuple):
    """A delegated key that signs on behalf of a twin's account (spec sealed 8).

    Attributes:
        key: the 32-byte public key.
        from_s, until_s: the validity period, in Unix seconds.
        consent: a signature by this key (proof of possession), so that a twin cannot list a key that it does not own.
    """

    key: bytes
    from_s: int
    until_s: int
    consent: bytes


class FormerRoot(NamedTuple):
    """A twin's previous account (main public signing key), with its signature that authorises the next account key.

    See spec sealed 8.
    """

    account: bytes
    handover: bytes


@dataclass(frozen=True, slots=True)
class Twin:
    """A twin's entry in a registry.

    Attributes:
        id: the twin id, from 1.
        account: the 32-byte public signing key.
        relays: the twin's relays, normalised by `names.normalize_relay`; may be empty.
        public_key: the 33-byte public encryption key; `None` if the twin expects unencrypted payloads.
        version: increases with every change; 0 if the registry has no versions.
        keys: working keys that may sign in addition to the account.
        roots: previous accounts, oldest first.
        prekey: the gateway's separately signed prekey, not yet verified; it changes without a new version.
        signed: the signed record as JSON, to republish if the registry loses it. Set only for the local twin when the
            gateway has just a working key.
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
        """Return the public keys that may sign for this twin at `now_s`, the account first."""
        return [self.account, *[key.key for key in self.keys if key.from_s <= now_s < key.until_s]]

    def descends_from(self, account: bytes) -> bool:
        """Return whether `account` is the twin's current account or a previous one."""
        return account == self.account or any(root.account == account for root in self.roots)
