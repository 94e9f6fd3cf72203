"""The sender of one relay, where it is interrupted between reading an outbox and dealing with what it read."""

import asyncio
import random
import time
from collections.abc import Sequence
from typing import Any, cast

import pytest

from relay.federation.outbound import sender
from relay.federation.outbound.health import RelayHealth
from relay.federation.outbound.known_relays import KnownRelays
from relay.federation.outbound.outbox import NEWEST
from relay.federation.outbound.outbox_records import OutboxFailed, OutboxPage
from relay.federation.outbound.ranker import Ranker
from relay.federation.outbound.sender import RelaySender
from relay.federation.outbound.transport import Accepted, PostResult, QueuedEnvelope, RelayTransport, TryAgain
from relay.federation.settings import FederationSettings
from tests.support.federation import queued
from tests.support.waiting import until

SETTINGS = FederationSettings(retry_s_first=0.01, retry_s_max=0.01)


class Outbox:
    """One envelope that waits.

    Attributes:
        waiting: until it is removed.
        losses: how often the store fails to save.
    """

    def __init__(self) -> None:
        self.waiting = [queued(9, "u")]
        self.losses = 0

    async def read(self, name: str, after: str, until: str = NEWEST) -> OutboxPage:
        found = [entry for entry in self.waiting if entry.id > after]
        return OutboxPage(found, found[-1].id if found else after, [], complete=True)

    async def remove(self, name: str, ids: Sequence[str]) -> None:
        self.waiting = [entry for entry in self.waiting if entry.id not in ids]

    async def save(self, name: str, health: bytes) -> None:
        if self.losses:
            self.losses -= 1
            raise OutboxFailed("the store does not answer")


class Fallbacks:
    """There is no other relay."""

    async def barred(self, *arguments: Any) -> bool:
        return False

    async def failing(self, *arguments: Any, **options: Any) -> bool:
        return False


class Flaky(RelayTransport):
    """Fails so often, then takes everything."""

    def __init__(self, failures: int) -> None:
        self.failures = failures
        self.accepted: list[QueuedEnvelope] = []

    async def deliver(self, batch: Sequence[QueuedEnvelope]) -> Sequence[PostResult]:
        self.failures -= 1
        if self.failures >= 0:
            return [TryAgain("timeout", "no answer")] * len(batch)
        self.accepted += batch
        return [Accepted()] * len(batch)

    async def close(self) -> None:
        """Nothing is open."""


@pytest.mark.parametrize(("failures", "losses", "lapses"), [(1, 1, 0), (0, 0, 1)], ids=["store", "lease"])
async def test_nothing_is_skipped(monkeypatch: pytest.MonkeyPatch, failures: int, losses: int, lapses: int) -> None:
    """The store fails while a failure is noted, or the lease ends after reading: the envelope is sent."""
    monkeypatch.setattr(sender, "STORE_RETRY_S", 0.01)
    outbox = Outbox()
    outbox.losses = losses
    asked = iter([True, *[False] * lapses])
    transport = Flaky(failures)
    one = RelaySender(
        "far.test",
        cast(Any, outbox),
        transport,
        cast(Any, Fallbacks()),
        KnownRelays(Ranker(60.0, random.random), SETTINGS, time.time),
        SETTINGS,
        health=RelayHealth(),
        leased=lambda: next(asked, True),
        random=random.random,
        now_s=time.time,
    )
    running = asyncio.create_task(one.run())
    await until(lambda: not outbox.waiting)
    one.finish()
    await running
    assert len(transport.accepted) == 1
    assert outbox.losses == 0
    assert list(asked) == []


async def test_pauses_from_before_the_clock_was_set_back_end() -> None:
    outbox, ahead_s = Outbox(), time.time() + 86400
    transport = Flaky(0)
    one = RelaySender(
        "far.test",
        cast(Any, outbox),
        transport,
        cast(Any, Fallbacks()),
        KnownRelays(Ranker(60.0, random.random), SETTINGS, time.time),
        SETTINGS,
        health=RelayHealth(1, retry_at_s=ahead_s + 1, failed_at_s=ahead_s),
        leased=lambda: True,
        random=random.random,
        now_s=time.time,
    )
    one._held[9] = ahead_s, TryAgain("failing", "mailbox is full")
    running = asyncio.create_task(one.run())
    await until(lambda: not outbox.waiting)
    one.finish()
    await running
    assert len(transport.accepted) == 1
