"""The network that a relay belongs to, as stored in its Redis. The secret key never appears in a log or a `repr`."""

from dataclasses import dataclass, field
from typing import Any

import orjson

from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.store.data_format import NETWORK_FORMAT, format_fields


@dataclass(frozen=True, slots=True)
class NetworkIdentity:
    """A network's name and keys.

    Attributes:
        key: the public key, which identifies the network.
        seed: the secret key; `None` at a relay that was invited without it.
    """

    name: str
    key: bytes
    seed: bytes | None = field(default=None, repr=False)

    def signer(self) -> Ed25519Signer | None:
        """Return the key that signs the directory, if this relay holds it."""
        return None if self.seed is None else Ed25519Signer(self.seed)


async def read_network(store: Store) -> NetworkIdentity | None:
    """Return the network of the relay that uses this Redis; `None` if it is in none."""
    redis: Any = store
    stored = await answer_of(redis.get(keys.NETWORK))
    return None if stored is None else parse_network(stored)


def parse_network(stored: bytes) -> NetworkIdentity:
    """Parse the value of `keys.NETWORK`."""
    fields = orjson.loads(stored)
    return NetworkIdentity(fields["name"], bytes.fromhex(fields["key"]), bytes.fromhex(fields["seed"]) or None)


async def keep_network(store: Store, network: NetworkIdentity) -> NetworkIdentity:
    """Store `network` unless this Redis has one already, and return the one that it has now.

    Releases without networks then reject this Redis.
    """
    redis: Any = store
    fields = {"name": network.name, "key": network.key.hex(), "seed": (network.seed or b"").hex()}
    await answer_of(redis.hset(keys.FORMAT, mapping=format_fields(NETWORK_FORMAT)))
    await answer_of(redis.set(keys.NETWORK, orjson.dumps(fields), nx=True))
    return await read_network(store) or network
