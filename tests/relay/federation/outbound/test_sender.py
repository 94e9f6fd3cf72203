"""The sender of one relay, where it is interrupted between reading an outbox and dealing with what it read."""

import asyncio
import time
from collections.abc import Sequence

import pytest

from relay.federation.outbound import sender
from relay.federation.outbound.health import RelayHealth
from relay.federation.outbound.transport import Accepted, PostResult, QueuedEnvelope, RelayTransport, TryAgain
from tests.support.federation import queued
from tests.support.relay_sender import Outbox, sender_of
from tests.support.waiting import until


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
    outbox.put(queued(9, "u").data)
    one = sender_of(outbox, transport, leased=lambda: next(asked, True))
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
    outbox.put(queued(9, "u").data)
    one = sender_of(outbox, transport, health=RelayHealth(1, retry_at_s=ahead_s + 1, failed_at_s=ahead_s))
    one._held[9] = ahead_s, TryAgain("failing", "mailbox is full")
    running = asyncio.create_task(one.run())
    await until(lambda: not outbox.waiting)
    one.finish()
    await running
    assert len(transport.accepted) == 1
