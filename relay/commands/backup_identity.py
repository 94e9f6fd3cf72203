"""Whether an existing backup is this relay's own, and so may be replaced."""

from contextlib import suppress
from pathlib import Path
from typing import Any

import orjson

from relay.commands.network_restore import network_in, stored_network
from relay.federation.identity import IdentityFailed, parse_identity
from relay.store import keys
from rmb_peer.store.archive import strings_of


def other_relay(redis: Any, file: Path) -> str | None:
    """Describe the network or relay in the backup `file`, unless `redis` holds the same one."""
    stored, about, seed = strings_of(file, keys.NETWORK, keys.ABOUT, keys.IDENTITY)
    network = stored_network(redis)
    if (saved := network_in(stored)) and (network is None or network.key != saved.key):
        return f"another network ({saved.name}, with the key {saved.key.hex()})"
    key = _relay_key(about, seed)
    if key in (None, _relay_key(redis.get(keys.ABOUT), redis.get(keys.IDENTITY))):
        return None
    is_former = redis.hexists(keys.REPLACED_KEYS, key) or redis.sismember(keys.FORMER_KEYS, key)
    return None if is_former else f"another relay (with the key {key})"


def _relay_key(about: bytes | None, seed: bytes | None) -> str | None:
    """Return the public key in hex. With `--key-file` there is no seed, and early releases wrote no description."""
    with suppress(ValueError, KeyError, TypeError):
        return str(orjson.loads(about or b"")["key"])
    with suppress(IdentityFailed):
        return parse_identity(seed).public_key.hex()
    return None
