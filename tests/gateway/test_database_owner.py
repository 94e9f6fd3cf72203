"""Which keys and registries count as the owner of a Redis database."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from rmb_peer.durable.keys import DESTINATIONS
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity.database_owner import check_owner
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.protocol.twin import FormerRoot, Twin, WorkingKey
from rmb_peer.queues import keys
from rmb_peer.registry.errors import NotAdmitted, RegistryUnavailable
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.persistent_cache import encode_twin
from rmb_peer.registry.urls import network_url
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url

ROOT, WORKING, NEW = b"r" * 32, b"w" * 32, b"n" * 32
STORED = Twin(7, ROOT, frozenset(), None, keys=(WorkingKey(WORKING, 1, 2, b"e" + bytes(64)),))
STRANGER = Twin(7, NEW, frozenset(), None)
PRODUCTION, STAGING = network_url(b"p" * 32), network_url(b"s" * 32)


@pytest.fixture
def check(redis, redis_url):
    async def run(account, *answers, **settings):
        """Each of `answers` is the record for one lookup, an error, or `None` for an outage. All must be used."""
        left = list(answers)

        def opened(_relays):
            if (twin := left.pop(0)) is None:
                raise RegistryUnavailable("offline")
            if isinstance(twin, Exception):
                raise twin
            return nullcontext(MemoryRegistry([twin]))

        await check_owner(GatewayConfig(**settings), account, opened, redis_url, redis.execute_command)
        assert not left

    return run


async def test_a_site_keeps_its_database_when_its_keys_or_registry_change(redis, check):
    await redis.set(keys.OWN_RECORD, encode_twin(STORED, "https://old.example.org"))
    await redis.lpush(keys.LOCAL_REQUESTS, "{}")
    await check(ROOT, registry="https://new.example.org")
    await check(WORKING, registry=PRODUCTION)
    await check(NEW, None, replace(STRANGER, id=8, roots=(FormerRoot(ROOT, b""),)), registry=PRODUCTION)
    await redis.set(keys.OWN_RECORD, encode_twin(STORED, PRODUCTION))
    with pytest.raises(OtherError, match="of another network"):
        await check(ROOT, registry=STAGING)


@pytest.mark.parametrize(
    "waiting", [("XADD", keys.OUTBOX, "*", "q"), ("SADD", DESTINATIONS), ("LPUSH", keys.PUBLICATIONS)]
)
async def test_another_key_gets_only_an_idle_database(redis, check, waiting, caplog):
    await redis.hset(keys.STATUS, mapping={"twin": 7, "account": encode_account(ROOT)})
    await redis.xadd(keys.OUTBOX, {"q": ""}, maxlen=0, approximate=False)
    await check(NEW, None)
    await check(NEW, STRANGER)
    assert "taking over" in caplog.text
    await redis.execute_command(*waiting, "1")
    with pytest.raises(OtherError, match=r"belongs to twin 7.*--take-over"):
        await check(NEW, STRANGER)


async def test_another_network_needs_the_flag_even_for_an_idle_database(redis, check):
    await redis.set(keys.OWN_RECORD, encode_twin(STORED, PRODUCTION))
    with pytest.raises(OtherError, match=r"of another network\. Nothing.*--take-over"):
        await check(NEW, registry=STAGING)
    await check(NEW, registry=STAGING, take_over=True)


@pytest.mark.parametrize(
    ("stored", "answer"),
    [(PRODUCTION, STORED), (PRODUCTION, STRANGER), ("https://adopted.example.org", STORED)],
    ids=["current", "unknown after a restore", "adopted"],
)
async def test_an_idle_database_stays_with_a_site_of_the_network(redis, check, stored, answer):
    await redis.set(keys.OWN_RECORD, encode_twin(STORED, stored))
    with pytest.raises(OtherError, match=r"belongs to twin 7.*--take-over"):
        await check(NEW, None, STRANGER, answer, registry=PRODUCTION)
    await check(NEW, STRANGER, registry=PRODUCTION, take_over=True)


@pytest.mark.slow
async def test_a_suspended_site_with_a_new_key_waits_until_it_is_resumed(redis, check):
    await redis.set(keys.OWN_RECORD, encode_twin(STORED, PRODUCTION))
    await redis.lpush(keys.LOCAL_REQUESTS, "{}")
    rotated = replace(STRANGER, roots=(FormerRoot(ROOT, b""),))
    await check(NEW, NotAdmitted("site 7 is suspended"), rotated, registry=PRODUCTION)
