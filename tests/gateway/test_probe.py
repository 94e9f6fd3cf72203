"""The probe of `/readyz`: endings that come together do no harm."""

import asyncio

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.drafts import Draft
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.endpoint.relays import Relays
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.gateway.monitoring.probe import Prober
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import OtherError
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.gateways import new_identity
from tests.support.ports import CLOSED


class BothAtOnce(Endpoint):
    """The probe fails, and its answer comes before anybody has heard of that."""

    def send(self, draft: Draft) -> None:
        draft.failed(OtherError("refused"))
        assert self._handle(Arrival(draft.envelope, Address(1), "response", 60, (), 0, uid=draft.envelope.uid))


async def test_an_answer_after_a_failure_is_ignored() -> None:
    """The first ending counts; the second one raises nothing into the task that delivers."""
    async with asyncio.TaskGroup() as tasks:
        who, relays = LocalTwin(1, new_identity()), Relays([f"ws://localhost:{CLOSED}"])
        endpoint = BothAtOnce(who, relays, CachedRegistry(MemoryRegistry()), tasks, policy=NOBODY)
        endpoint.pool.anyone_connected.set()
        prober = Prober(endpoint, clock=lambda: 0.0, random_bytes=bytes)
        assert (await prober.probed()).problem == "other: refused"
