"""Puts the secrets of `rmb-relay replace-key` in place.

The new secrets are first stored aside. One script then swaps the directory, and from then on they count: after a crash,
the next start or command puts them in place.
"""

import time
from dataclasses import replace
from typing import Any

import orjson

from relay.directory.identity import read_network
from relay.directory.reset import reset_directory
from relay.directory.store import DirectoryStore
from relay.signin.invitations import Invitations
from relay.store import keys
from rmb_peer.protocol.signatures import Ed25519Signer

PENDING = "pending"
"""The field of `keys.REPLACED_KEYS` that `replace_keys` writes."""


async def finish_replacement(redis: Any) -> bool:
    """Put the new secrets in place if the directory has been swapped, and return whether there were any."""
    if (stored := await redis.hget(keys.REPLACED_KEYS, PENDING)) is None:
        return False
    pending = orjson.loads(stored)
    network = await read_network(redis)
    if network is None or Ed25519Signer(seed := bytes.fromhex(pending["seed"])).account != network.keys.signing:
        return False
    await reset_directory(redis, replace(network, seed=seed), [])
    await redis.hset(keys.REPLACED_KEYS, mapping=dict.fromkeys(filter(None, pending["former"]), 1))
    await redis.hset(keys.ARRIVALS, mapping=pending["notes"])
    for name, secret in pending["secrets"].items():
        await (redis.set(name, secret) if secret else redis.unlink(name))
    if (about := await (invitations := Invitations(redis, time.time)).about()) is not None:
        await invitations.tell(replace(about, **pending["about"]))
    await redis.hdel(keys.REPLACED_KEYS, PENDING)
    await DirectoryStore(redis).sync_to_disk()
    return True
