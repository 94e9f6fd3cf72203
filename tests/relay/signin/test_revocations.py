"""Sessions end with their keys."""

import asyncio
import time
from dataclasses import replace

import pytest
from websockets.asyncio.client import connect

from relay.connections.ends import KEY_ENDED
from relay.signin.revocations import Revocations
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.token import make_token
from rmb_peer.protocol.working_keys import with_new_key, with_new_root, without_keys
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.hosted_registry import record, signer
from tests.support.relay import Directory, relay
from tests.support.waiting import PATIENCE_S

ROOT, WORKER = signer("root"), signer("worker")
BEFORE = record("root", 7).twin
TWIN = with_new_key(BEFORE, WORKER, 1000, 2000)


@pytest.mark.parametrize(
    ("changed", "at_once", "later"),
    [
        (BEFORE, [], ["worker"]),
        (without_keys(TWIN, {WORKER.account}, 1000), ["worker"], []),
        (with_new_root(TWIN, ROOT, bytes(32), b"", 1000), ["root"], ["worker"]),
    ],
)
def test_who_has_to_go(changed, at_once, later):
    sessions = Revocations(None)
    sessions.add("root", TWIN, ROOT.account)
    sessions.add("worker", TWIN, WORKER.account)
    assert sessions.take_revoked(1000) == []
    sessions.changed(changed)
    assert (sessions.take_revoked(1999), sessions.take_revoked(2000)) == (at_once, later)


@pytest.mark.parametrize("way", ["changed", "check_account"])
def test_a_transfer_ends_only_the_sessions_of_the_former_account(way):
    sessions = Revocations(None)
    transferred = record("buyer", 7).twin
    sessions.add("former", BEFORE, BEFORE.account)
    sessions.add("new", transferred, transferred.account)
    getattr(sessions, way)(transferred)
    assert sessions.take_revoked(1000) == ["former"]


@pytest.mark.slow
async def test_a_relay_notices_a_transfer_that_no_change_has_announced(tmp_path):
    twin = Directory(7).twins[7]
    registry = MemoryRegistry([twin])
    cache = CachedRegistry(registry)
    async with relay(tmp_path, cache) as bed, bed.client(7) as client:
        registry.get = MemoryRegistry([replace(twin, account=signer("buyer").account)]).get
        await cache.refresh(7)
        await asyncio.wait_for(client.wait_closed(), PATIENCE_S)
        assert client.close_reason == KEY_ENDED.reason


@pytest.mark.slow
async def test_a_relay_ends_the_session_of_a_revoked_working_key(tmp_path):
    now_s = int(time.time())
    twin = with_new_key(Directory(7).twins[7], WORKER, now_s, now_s + 3600)
    cache = CachedRegistry(MemoryRegistry([twin]))
    token = make_token(WORKER, Address(7), now_s)
    async with relay(tmp_path, cache) as bed, connect(f"{bed.app.url}/?{token}") as client:
        cache.invalidate(without_keys(twin, {WORKER.account}, now_s))
        await asyncio.wait_for(client.wait_closed(), PATIENCE_S)
        assert client.close_reason == KEY_ENDED.reason
