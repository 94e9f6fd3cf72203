"""Search for the twin whose bridge owns an author key (the key that signs bridged messages).

The search is needed if the author key is not a twin's account key. It asks each twin's bridge for a proof of ownership.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

from rmb_peer.bridges.core.records import AUTHOR_BYTES
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.errors import RmbError
from rmb_peer.runtime.concurrency.tasks import end_tasks

if TYPE_CHECKING:
    from nacl.signing import SigningKey

AUTHOR = "bridge.author"
"""RPC command that asks a bridge for the public key with which it signs its data (its author key)."""

PROVE = b"prove"
"""Payload of a `bridge.author` request that also asks for a proof: the twin id, signed with the author key."""

TWINS_MAX = 1000
"""Maximum number of twins to ask when searching for the owner of an author key.

The twins are taken from the start of the registry.
"""

AT_ONCE = 32
TIMEOUT_S = 5.0


def announcement(key: "SigningKey", twin: int | None, payload: bytes) -> bytes:
    """Return the response to a `bridge.author` request: the public key with which this bridge signs its data.

    If `payload` asks for a proof of ownership, a signature over the twin id is appended. It is made with `key`.
    """
    proof = key.sign(_statement(twin)).signature if payload == PROVE and twin is not None else b""
    return bytes(key.verify_key) + proof


def proves(response: bytes, author: bytes, twin: int) -> bool:
    """Return whether a `bridge.author` response proves that the owner of the key `author` runs the bridge of `twin`.

    The proof is a signature over the twin id, made with that key.
    """
    from nacl.exceptions import CryptoError
    from nacl.signing import VerifyKey

    try:
        VerifyKey(author).verify(_statement(twin), response[AUTHOR_BYTES:])
    except CryptoError:
        return False
    return True


async def search(author: bytes, twins: Sequence[int], request_proof: Callable[[int], Awaitable[bytes]]) -> int | None:
    """Ask each of `twins` to prove that its bridge owns the signing key `author`; return the id of the first twin that
    does, or `None`.

    `request_proof` sends the request to one twin, and returns its response. Twins that are offline are skipped.
    """

    async def check(twin: int) -> int | None:
        try:
            return twin if proves(await request_proof(twin), author, twin) else None
        except RmbError:
            return None

    for start in range(0, len(twins), AT_ONCE):
        checks = [asyncio.create_task(check(twin)) for twin in twins[start : start + AT_ONCE]]
        try:
            for finished in asyncio.as_completed(checks):
                if (found := await finished) is not None:
                    return found
        finally:
            await end_tasks(checks)
    return None


def _statement(twin: int) -> bytes:
    return delimited(b"rmb-bridge-author-1", b"%d" % twin)
