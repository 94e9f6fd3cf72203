"""Deduplication marks, in the form that `marks.lua` takes, and their lookup without a delivery."""

from binascii import b2a_base64
from collections.abc import Sequence
from hashlib import blake2b
from itertools import islice

import orjson

from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.scripts import lua
from rmb_peer.store.client import StoreClient
from rmb_peer.store.script import Script

DIGEST_BYTES = 12
"""With ten million stored marks, one new message in 10**21 is taken for a duplicate."""

_HASH = blake2b(digest_size=DIGEST_BYTES)  # a copy is cheaper than a new one
_FIND = Script(lua("find_marks.lua"), [])


def digests_and_names(marks: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the digests of marks, in base64, and the names of their own keys."""
    digests = []
    names = []
    for mark in marks:
        hashed = _HASH.copy()
        hashed.update(mark.encode())
        digests.append(b2a_base64(hashed.digest(), newline=False).decode())
        names.append(keys.SEEN_PREFIX + mark)
    return digests, names


async def were_delivered(
    store: StoreClient | RetryingStore, messages: Sequence[Sequence[str]], uids: Sequence[str] = ()
) -> list[bool]:
    """Return, for the marks of each message, whether one is stored in a set, or packed with a request in `uids`."""
    every = [mark for marks in messages for mark in marks]
    found = iter(await store.run(_FIND, (orjson.dumps(digests_and_names(every)), *uids)) if every else ())
    return [sum(islice(found, len(marks))) > 0 for marks in messages]
