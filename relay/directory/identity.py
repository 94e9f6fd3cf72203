"""The network that a relay belongs to, as stored in its Redis. The secret key never appears in a log or a `repr`."""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any, Self

import orjson

from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.store.data_format import NETWORK_FORMAT, NEW_KEY_FORMAT, format_fields


@dataclass(frozen=True, slots=True)
class NetworkIdentity:
    """A network's name and keys.

    Attributes:
        key: the public key, which identifies the network.
        seed: the secret of the signing key; `None` at a relay that was invited without it, or has followed a new one.
        known: the keys, if the network has a recovery key. Use `keys`.
    """

    name: str
    key: bytes
    seed: bytes | None = field(default=None, repr=False)
    known: NetworkKeys | None = None

    @property
    def keys(self) -> NetworkKeys:
        """The keys that verify the directory."""
        return self.known or NetworkKeys(self.key)

    def after(self, entries: Iterable[Entry]) -> Self:
        """Return the network with the keys that follow from unverified entries; see `NetworkKeys.after`."""
        if (known := self.keys.after(entries)) == self.keys:
            return self
        return replace(self, known=known, seed=self.seed if known.signing == self.keys.signing else None)

    def signer(self) -> Ed25519Signer | None:
        """Return the key that signs the directory, if this relay holds it."""
        return None if self.seed is None else Ed25519Signer(self.seed)


async def read_network(store: Store) -> NetworkIdentity | None:
    """Return the network of the relay that uses this Redis; `None` if it is in none."""
    redis: Any = store
    if (stored := await answer_of(redis.get(keys.NETWORK))) is None:
        return None
    return parse_network(stored, await answer_of(redis.hget(keys.DIRECTORY_ENTRIES, str(KEYS_PLACE))))


def parse_network(stored: bytes, stated: bytes | None = None) -> NetworkIdentity:
    """Parse the value of `keys.NETWORK`. `stated` is that of `KEYS_PLACE` in `keys.DIRECTORY_ENTRIES`."""
    fields = orjson.loads(stored)
    key = bytes.fromhex(fields["key"])
    known = None
    if generation := fields.get("generation"):
        known = NetworkKeys(key, bytes.fromhex(fields["recovery"]), generation, bytes.fromhex(fields["signing"]))
    network = NetworkIdentity(fields["name"], key, bytes.fromhex(fields["seed"]) or None, known)
    return network.after([Entry.from_json(orjson.loads(stated.split(b" ", 2)[-1]))] if stated else ())


async def keep_network(store: Store, network: NetworkIdentity, *, overwrite: bool = False) -> NetworkIdentity:
    """Store `network` unless this Redis has one already, and return the one that it has now.

    A relay that does not know networks, or replaced signing keys, then rejects this Redis.
    """
    redis: Any = store
    fields: dict[str, object] = {"name": network.name, "key": network.key, "seed": network.seed or b""}
    if generation := network.keys.generation:
        fields |= {"recovery": network.keys.recovery, "generation": generation, "signing": network.keys.signing}
        if (stored := await answer_of(redis.get(keys.NETWORK))) and (held := parse_network(stored)).key == network.key:
            overwrite |= network.keys.is_later_than(held.keys)  # a reset was interrupted
    await answer_of(redis.hset(keys.FORMAT, mapping=format_fields(NEW_KEY_FORMAT if generation else NETWORK_FORMAT)))
    await answer_of(redis.set(keys.NETWORK, orjson.dumps(fields, default=bytes.hex), nx=not overwrite))
    return await read_network(store) or network
