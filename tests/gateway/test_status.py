"""What a gateway publishes about itself, and when."""

import asyncio
from typing import Any, cast

import orjson

from rmb_peer.gateway.monitoring import status
from rmb_peer.queues.base import JournalLimits, LocalQueues
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from tests.support.gateway_parts import new_collector
from tests.support.waiting import PATIENCE_S


class Store:
    """Keeps what was published."""

    def __init__(self) -> None:
        self.published: asyncio.Queue[dict[str, Any]] = asyncio.Queue()

    async def publish(self, live: bytes) -> None:
        await self.published.put(orjson.loads(live))


async def none() -> None:
    return None


async def no_depths() -> dict[str, int]:
    return {}


async def test_a_link_that_changes_is_published_at_once(monkeypatch: Any) -> None:
    """`rmb-peer status` is asked right after a start, for example by systemd."""
    monkeypatch.setattr(status, "PUBLISH_EVERY_S", 3600.0)
    store, changed = Store(), SingleWaiterEvent()
    observation = new_collector(
        queues=cast(LocalQueues, store),
        journal=Journal(JournalLimits(bytes_max=0, age_s_max=0)),
        why_refused=none,
        trouble=lambda: None,
        depths=no_depths,
        wall_clock=lambda: 0.0,
        clock=lambda: 0.0,
    )
    running = asyncio.create_task(observation.run(none, changed))
    async with asyncio.timeout(PATIENCE_S):
        assert (await store.published.get())["state"] == "starting"
        for state in ("running", "stopping"):
            observation.state = state
            changed.set()
            assert (await store.published.get())["state"] == state
    running.cancel()
    await asyncio.wait({running})


async def test_a_wrong_clock_is_named_until_it_is_corrected(caplog: Any) -> None:
    store, now_s = Store(), 8200.0

    async def store_clock() -> float:
        return 1000.0

    observation = new_collector(
        queues=cast(LocalQueues, store),
        journal=Journal(),
        why_refused=none,
        trouble=lambda: None,
        depths=no_depths,
        wall_clock=lambda: now_s,
        clock=lambda: 0.0,
        store_clock=store_clock,
    )
    await observation.publish()
    assert "7200 s ahead of its Redis" in (await store.published.get())["clock_problem"]
    assert "wrong clock" in caplog.text
    now_s = 1000.0
    await observation.publish()
    live = await store.published.get()
    assert (live["clock_problem"], live["started_at_s"]) == (None, 1000.0)
    assert "the clock was set" in caplog.text
