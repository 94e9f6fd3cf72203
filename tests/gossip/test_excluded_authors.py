"""The core forwards and stores only what `SignatureVerifier` calls genuine."""

import asyncio
from collections import Counter

from rmb_peer.gossip.core.messages import Gossip, Message, Stamp
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.exclusions import ACTIVE, SUSPENDED, Exclusion
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.gossip_signatures import new_verifier
from tests.support.hosted_registry import signer


async def test_a_message_of_an_excluded_author_is_not_genuine_although_its_record_is_served():
    cache, key, counts, verdicts = CachedRegistry(MemoryRegistry()), signer("author"), Counter(), []
    author = (await cache.put(key, frozenset(["example.org"]), None)).id
    for state in (SUSPENDED, ACTIVE):
        await cache.exclusions.apply([Exclusion(author, b"", state)])
        async with asyncio.TaskGroup() as tasks:
            signatures = new_verifier(cache, None, tasks, counts)
            signatures.received = lambda *_, of=signatures: verdicts.append(of.is_genuine(author, b"x", key.sign(b"x")))
            signatures.take(77, Message(bytes(32), Gossip(Stamp(author, 1, 1), b"", 0)))
    assert (verdicts, counts) == ([False, True], {"dropped": 1})
