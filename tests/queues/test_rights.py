"""The users that docs/operations/redis.md names have enough rights: Redis logs every command that it denies."""

import asyncio
import base64
import os
import re
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import orjson
import pytest
from redis.exceptions import NoPermissionError

from relay.app import RelayApp
from relay.settings.config import RelayConfig
from rmb_peer.inspection.answer import search
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.protocol.address import Address
from rmb_peer.queues import keys
from rmb_peer.queues.base import DeadLetter, Delivery, JournalLimits, PendingRequest, RequestEnding
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.database.instance_guard import InstanceGuard, gateway_client_name
from rmb_peer.queues.database.large_values import LARGE_BYTES
from rmb_peer.queues.keys import OWED_PREFIX
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from rmb_peer.queues.records.journal_chunks import pack
from rmb_peer.sdk import Client, RetryLater, Service
from rmb_peer.sdk.errors import NotTaken
from rmb_peer.store.library import open_synchronous_redis
from tests.sdk.test_service import serving
from tests.support.processes import ROOT
from tests.support.queue_parts import new_queues
from tests.support.requests import LIFE_S, answered, entry
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

PAGE = (ROOT / "docs/operations/redis.md").read_text()
USERS = re.findall(r"(?m)^ACL SETUSER (\w+) on >PASSWORD (.*)$", PAGE)


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[tuple[str, Any]]:
    """URL without a user, and a client that may do everything. Denied commands fail the test."""
    async with valkey(tmp_path, port=0) as (server, redis):
        admin: Any = redis
        is_old = (await admin.info())["redis_version"].startswith("6.")
        for user, rules in USERS:
            known = [rule for rule in rules.split() if not (is_old and rule.startswith("%R~"))]
            await admin.execute_command("ACL", "SETUSER", user, "on", ">PASSWORD", *known)
        yield server.url, admin
        assert await admin.acl_log() == []


def url_for(user: str, url: str) -> str:
    return url.replace("://", f"://{user}:PASSWORD@")


def test_three_users_are_named() -> None:
    """Else the others would try nothing."""
    assert [user for user, _ in USERS] == ["gateway", "program", "relay"]


@pytest.mark.slow
async def test_a_gateway(store: tuple[str, Any]) -> None:
    """Each call of its contract, large values, leases, and what the commands for operators read."""
    url, admin = store
    name = gateway_client_name(b"one")
    redis = await connect(url_for("gateway", url), name)
    await InstanceGuard(redis, name).wait_until_gone()
    queues = new_queues(redis, random_bytes=os.urandom)
    await queues.uid_key()
    await admin.lpush(keys.LOCAL_REQUESTS, b"{}", b"x" * LARGE_BYTES)
    items = await queues.take(10)
    waiting = PendingRequest("u", "r", "any list", 60, (1, 2), int(time.time()) + 60, items[0].entry)
    await queues.remember([waiting])
    await queues.still_open([waiting])
    await queues.recall(["u"])
    large = Delivery("any list", b"x" * 2 * LARGE_BYTES, ("mark",), 60, RequestEnding.of(waiting, 1, ours=False))
    error = Delivery("any list", b"error", (), 0, RequestEnding.of(waiting, 2, ours=True))
    await queues.deliver([large])
    await queues.conclude([error], [DeadLetter("request", b"x", "why")], [item.entry for item in items])
    await queues.overdue(time.time() + 100, 10)
    await queues.forget(["u"])
    await queues.append_journal(pack([(1, "u", "taken", {})]), JournalLimits(1, 60), time.time())
    await queues.announce({"twin": "1"})
    await queues.publish(b"{}")
    await queues.depths()
    await queues.keep_own_record(b"x")
    assert await queues.why_refused() is None
    await admin.sadd(keys.LEASES, f"{keys.LEASE_PREFIX}gone:0:x")
    await admin.lpush(f"{keys.LEASE_PREFIX}gone:0:x", entry(b"1"))
    await Janitor(redis).sweep()
    reader = open_synchronous_redis(url_for("gateway", url), answer_s_max=10)
    look = StoreReader(reader)
    for step in (look.status, look.queues, lambda: search(look, "x")):
        await asyncio.to_thread(step)
    reader.close()
    await queues.close()


async def test_a_service_and_a_caller(store: tuple[str, Any]) -> None:
    """A request is answered; one that nobody takes is taken back."""
    url, admin = store
    service = Service(url_for("program", url))
    service.command("x")(lambda request: request.payload)
    running = asyncio.create_task(service.serve())
    async with asyncio.timeout(PATIENCE_S):
        await admin.lpush(keys.command_list("x"), entry(b"5"))
        assert base64.b64decode((await answered(admin))["dat"]) == b"5"
        while not any(client["cmd"] == "blmove" for client in await admin.client_list()):
            await asyncio.sleep(0.01)
        service.stop()
        await running
        async with Client(url_for("program", url)) as client:
            with pytest.raises(NotTaken, match="no gateway took the request"):
                await client.call(7, "x", timeout_s=0.1)


@pytest.mark.parametrize(("ahead_s", "place"), [(0, keys.LATER), (2 * LIFE_S, keys.OVERDUE)], ids=["retry", "expiry"])
async def test_a_service_that_may_not_read_the_script(store: tuple[str, Any], ahead_s: int, place: str) -> None:
    """The page leaves that right out for Redis 6.2."""
    url, admin = store
    rules = [rule for rule in dict(USERS)["program"].split() if not rule.startswith("%R~")]
    await admin.execute_command("ACL", "SETUSER", "program", "resetkeys", *rules)
    await publish_script(admin)
    await admin.hset(OWED_PREFIX + "7:web u-1", "key", "")
    await admin.lpush(keys.command_list("x"), orjson.dumps(orjson.loads(entry(sealed=True, one_way=True))))
    service = Service(url_for("program", url), unix_time=lambda: time.time() + ahead_s)

    @service.command("x")
    async def handle(_):
        raise RetryLater("no database", delay_s=LIFE_S / 2)

    async with serving(service):
        await until(lambda: admin.exists(place, keys.LOCAL_REPLIES))
    assert await admin.exists(place)
    denied = {one["object"] for one in await admin.acl_log()}
    assert denied == ({keys.WORKER_SCRIPT} if place == keys.OVERDUE else set())  # a retry does not read it
    await admin.acl_log_reset()


@pytest.mark.slow
async def test_a_relay(store: tuple[str, Any]) -> None:
    """It starts, keeps a message and reads it."""
    url, _ = store
    config = RelayConfig(redis_url=url_for("relay", url), listen_host="127.0.0.1", listen_port=0)
    async with RelayApp(config) as relay, asyncio.timeout(PATIENCE_S):
        receipt = await relay.mailboxes.append(Address(7), b"message", 60)
        assert (await relay.mailboxes.read(Address(7), (0, 0))).entries[0].data == b"message"
        await relay.mailboxes.delete(Address(7), [receipt.id])


async def test_a_program_cannot_replace_the_script_that_others_run(store: tuple[str, Any]) -> None:
    url, admin = store
    await admin.set(keys.WORKER_SCRIPT, "script")
    with open_synchronous_redis(url_for("program", url), answer_s_max=PATIENCE_S) as program:
        if not (await admin.info())["redis_version"].startswith("6."):
            assert program.get(keys.WORKER_SCRIPT) == b"script"
        with pytest.raises(NoPermissionError):
            program.set(keys.WORKER_SCRIPT, "other")
    await admin.acl_log_reset()
    assert [key for key in vars(keys).values() if str(key).startswith("rmb:w")] == [
        keys.STATUS_TOKEN,
        keys.WORKER_SCRIPT,
    ]
