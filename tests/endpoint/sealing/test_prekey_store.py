"""Prekeys and pins in a real store."""

import asyncio
import time
from dataclasses import replace
from unittest.mock import Mock

import pytest
from redis.exceptions import NoPermissionError, ResponseError

from rmb_peer.endpoint.sealing import prekey_store
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.pb.sealed_pb2 import FormatPin
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.keys import FORMAT_PINS, PREKEYS
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.gateways import new_identity
from tests.support.hosted_registry import prekey
from tests.support.queue_parts import new_queues
from tests.support.services import emptied
from tests.support.waiting import PATIENCE_S, until

WHO = LocalTwin(1, new_identity())
TWIN = Twin(1, WHO.identity.account, frozenset(), None)


@pytest.fixture
async def call(store_of_worker, monkeypatch):
    for name in ("_RETRY_S", "LOOK_S", "WRITE_AGAIN_S"):
        monkeypatch.setattr(prekey_store, name, 0.01)
    async with emptied(store_of_worker):
        queues = new_queues(await connect(store_of_worker), random_bytes=bytes)
        yield queues.call
        await queues.close()


async def started(call, twin=TWIN):
    ring = WHO.new_keyring()
    await (keeping := prekey_store.PrekeyStore(ring, call, Mock(), twin, Mock(), publishes=False)).start()
    return ring, keeping


async def test_prekeys_and_pins_outlast_the_process_and_a_store_that_was_emptied(call):
    ring, keeping = await started(call)
    await call("FLUSHALL")
    running = asyncio.create_task(keeping.run())
    ring.pins.put(Address(7, "web"), FormatPin(account=b"a"))
    async with asyncio.timeout(PATIENCE_S):
        while await call("EXISTS", PREKEYS, FORMAT_PINS) < 2:
            await asyncio.sleep(0.01)
    await end_tasks([running])
    again, _ = await started(call)
    assert (again.own.current, again.pins.get(Address(7, "web")).account) == (ring.own.current, b"a")


async def test_unchanged_prekeys_are_not_written_again(call):
    names = []

    async def noted(*command):
        names.append(command[0])
        return await call(*command)

    running = asyncio.create_task((await started(noted))[1].run())
    await until(lambda: len(names) > 6)
    await end_tasks([running])
    assert names.count("SET") == 1


@pytest.mark.parametrize(
    ("error", "waits"), [(ResponseError("BUSY"), True), (OSError(), True), (NoPermissionError(), False)]
)
async def test_a_store_in_trouble_is_waited_for(call, error, waits):
    ring, _ = await started(call)
    errors = [error]

    async def troubled(*command):
        if errors:
            raise errors.pop()
        return await call(*command)

    assert ((await started(troubled))[0].own.current == ring.own.current) == waits


async def test_after_damage_the_prekey_is_newer_than_the_published_one(call):
    await call("MSET", PREKEYS, "damaged", FORMAT_PINS, "no hash")
    ahead_s = int(time.time()) + 3000
    ring, _ = await started(call, replace(TWIN, prekey=prekey(WHO.identity.signer, ahead_s)))
    assert ring.own.current.from_s == ahead_s + 1


async def test_a_host_that_keeps_a_future_dated_prekey_is_reported_and_not_flooded(call, caplog):
    twin, puts = replace(TWIN, prekey=prekey(WHO.identity.signer, int(time.time()) + 365 * 86400)), []

    class ReleasedHost:
        listeners = Mock()

        async def get(self, twin_id):
            return twin

        async def put_prekey(self, twin_id, signed):
            puts.append(signed)
            return twin

    keeping = prekey_store.PrekeyStore(ring := WHO.new_keyring(), call, Mock(), twin, ReleasedHost(), publishes=True)
    await keeping.start()
    for _ in range(5):
        await keeping._publish()
    assert puts == [ring.own.signed] * 2
    assert caplog.text.count("the registry keeps another prekey") == 1
