"""Only an author's own signature is genuine, and few messages wait for an author's record."""

import asyncio
from collections import Counter

from rmb_peer.gossip import signatures as module
from rmb_peer.gossip.core.messages import Gossip, Message, Stamp
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.gossip_signatures import new_verifier
from tests.support.hosted_registry import signer


def message_of(author):
    return Message(bytes(32), Gossip(Stamp(author, 1, 1), b"", 0))


async def test_a_signature_holds_only_for_its_text_and_author():
    cache = CachedRegistry(MemoryRegistry())
    key = signer("author")
    author = (await cache.put(key, frozenset(["example.org"]), None)).id
    async with asyncio.TaskGroup() as tasks:
        signatures = new_verifier(cache, lambda twin: None, tasks, Counter())
        signatures.take(77, message_of(author))
    assert signatures.is_genuine(author, b"text", key.sign(b"text"))
    assert not signatures.is_genuine(author, b"other", key.sign(b"text"))
    assert not signatures.is_genuine(author + 1, b"text", key.sign(b"text"))


async def test_the_waiting_messages_of_a_peer_are_limited(monkeypatch):
    monkeypatch.setattr(module, "HELD_MAX", 2)
    counts = Counter()
    async with asyncio.TaskGroup() as tasks:
        signatures = new_verifier(CachedRegistry(MemoryRegistry()), None, tasks, counts)
        for _ in range(3):
            signatures.take(77, message_of(9))
    assert counts == {"dropped": 1}
