"""Two gateways on one store: who came later gives way; a killed predecessor is no obstacle."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from redis import exceptions
from redis.asyncio import Redis

from rmb_peer.queues.database import instance_guard
from rmb_peer.queues.database.connection import connect
from rmb_peer.queues.database.instance_guard import AnotherGateway, InstanceGuard, gateway_client_name
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

FIRST, SECOND = gateway_client_name(b"first"), gateway_client_name(b"second")


@pytest.fixture
async def url(tmp_path: Path) -> AsyncIterator[str]:
    async with valkey(tmp_path, port=0) as (server, _):
        yield server.url


async def test_who_came_later_gives_way(url: str) -> None:
    """The first one stays, and does not even see the second as a rival; the error says what to do."""
    first, second = await connect(url, FIRST), await connect(url, SECOND)
    await InstanceGuard(first, FIRST).wait_until_gone()
    with pytest.raises(AnotherGateway, match=r"another gateway uses this Redis database \(connected from .*--redis"):
        await InstanceGuard(second, SECOND).wait_until_gone(patience_s=0.05)
    assert await InstanceGuard(first, FIRST).older() == []
    assert len(await InstanceGuard(second, SECOND).older()) == 1
    await first.aclose()
    await second.aclose()


async def test_two_that_start_at_once_do_not_both_give_way(url: str) -> None:
    """Exactly one of them may run."""
    clients = {name: await connect(url, name) for name in (FIRST, SECOND)}
    results = await asyncio.gather(
        *(InstanceGuard(client, name).wait_until_gone(patience_s=0.2) for name, client in clients.items()),
        return_exceptions=True,
    )
    assert [type(result) for result in results] == [type(None), AnotherGateway]
    for client in clients.values():
        await client.aclose()


async def test_a_predecessor_that_goes_is_waited_for(url: str) -> None:
    """A killed process is mostly still listed when its successor looks for the first time."""
    first, second = await connect(url, FIRST), await connect(url, SECOND)
    guard = InstanceGuard(second, SECOND)
    claiming = asyncio.create_task(guard.wait_until_gone(patience_s=PATIENCE_S))
    await until(lambda: guard.is_listed)
    assert not claiming.done()
    await first.aclose()
    await claiming
    await second.aclose()


async def test_another_database_and_other_clients_are_no_rivals(url: str) -> None:
    """One Redis may serve several gateways, each with a database of its own."""
    first = await connect(f"{url}/1", FIRST)
    other = Redis.from_url(url, client_name="some-service")
    redis: Any = other
    await redis.ping()
    second = await connect(url, SECOND)  # last, because only an older client can be a rival
    guard = InstanceGuard(second, SECOND)
    await guard.wait_until_gone(patience_s=0.0)
    assert guard.is_listed
    for client in (first, second, other):
        await client.aclose()


async def test_a_gateway_that_lost_its_machine_is_cut_off(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Half-open connections stay listed for minutes; idle ones are closed, so that nobody wakes up in between."""
    monkeypatch.setattr(instance_guard, "DEAD_IDLE_S", 0)
    first, second = await connect(url, FIRST), await connect(url, SECOND)
    await InstanceGuard(second, SECOND).wait_until_gone(patience_s=0.0)
    clients: Any = await second.client_list()
    assert FIRST not in {client["name"] for client in clients}
    await first.aclose()
    await second.aclose()


@pytest.mark.parametrize("rule", ["-client|list", "-client", "-@connection"])
async def test_a_store_that_shows_no_clients_is_used(url: str, rule: str, caplog: pytest.LogCaptureFixture) -> None:
    """Many hosts refuse CLIENT LIST, some all of CLIENT; that is said once."""
    caplog.set_level("INFO", "rmb")
    admin: Any = Redis.from_url(url)
    await admin.execute_command("ACL", "SETUSER", "few", "on", ">x", "~*", "+@all", rule)
    client = await connect(url.replace("://", "://few:x@"), FIRST)
    rivals = InstanceGuard(client, FIRST)
    await rivals.wait_until_gone()
    assert await rivals.older() == []
    assert caplog.text.count("CLIENT LIST is denied") == 1
    await client.aclose()
    await admin.aclose()


async def test_a_refusal_without_a_code(caplog: pytest.LogCaptureFixture) -> None:
    """Some hosts do not know the command at all."""

    class Hosted:
        async def client_list(self) -> None:
            raise exceptions.ResponseError("unknown command 'CLIENT|LIST'")

    caplog.set_level("INFO", "rmb")
    redis: Any = Hosted()
    assert await InstanceGuard(redis, FIRST).older() == []
    assert "CLIENT LIST is denied" in caplog.text
