"""Messages whose sender cannot be looked up wait until they expire, and leave the link to the others."""

import pytest

from rmb_peer.endpoint import receiver
from rmb_peer.gateway.receiving import dead_letter_quota
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry import lookup_queue
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.gateways import running_node
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import NEVER_S, until


class FailingRegistry(MemoryRegistry):
    fails_for = 0

    async def get(self, twin_id: int) -> Twin | None:
        if twin_id == self.fails_for:
            raise RegistryUnavailable("connection refused")
        return await super().get(twin_id)


@pytest.mark.slow
@pytest.mark.parametrize(("patience_s", "crowd"), [(0, 100), (NEVER_S, 2)], ids=["long", "many"])
async def test_requests_are_set_aside_once_and_run_after_the_outage(monkeypatch, patience_s, crowd):
    monkeypatch.setattr(receiver, "LOOKUP_TIMEOUT_S", patience_s)
    monkeypatch.setattr(lookup_queue, "CROWD_ITEMS", crowd)
    monkeypatch.setattr(lookup_queue, "RETRY_S", 0.01)
    registry = FailingRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url]) as caller,
        running_node(registry, [relay.url]) as service,
    ):
        registry.fails_for = caller.twin.id
        for _ in range(3):
            caller.request(service.twin.id)
        await until(lambda: len(service.database.dead) >= 3)
        registry.fails_for = 0
        for _ in range(3):
            await service.popped("msgbus.test.echo")
        await service.until_idle()
        assert len(service.database.dead) == 3


@pytest.mark.slow
async def test_unverified_requests_cannot_evict_the_other_dead_letters(monkeypatch):
    monkeypatch.setattr(receiver, "LOOKUP_TIMEOUT_S", 0)
    monkeypatch.setattr(lookup_queue, "RETRY_S", 0.01)
    monkeypatch.setattr(dead_letter_quota, "DEAD_ENTRIES_MAX", 2 / dead_letter_quota.SHARE)
    monkeypatch.setattr(dead_letter_quota, "DAY_S", 1e12)
    registry = FailingRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url]) as caller,
        running_node(registry, [relay.url]) as service,
    ):
        set_aside = []
        keep = service.endpoint._keep_unverified
        service.endpoint.on_unverified(lambda *both: set_aside.append(keep(*both)))
        registry.fails_for = caller.twin.id
        for _ in range(5):
            caller.request(service.twin.id)
        await until(lambda: len(set_aside), equals=5)
        registry.fails_for = 0
        for _ in range(5):
            await service.popped("msgbus.test.echo")
        await service.until_idle()
        assert len(service.database.dead) == 2
