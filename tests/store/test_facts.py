"""Each fact about a Redis server is safe, unsafe or unknown."""

import pytest

from rmb_peer.store.fact_reader import FactReader
from rmb_peer.store.facts import NOTHING_STATED, Safety, ServerFacts, StatedMemory

SAFE, UNSAFE, UNKNOWN = Safety
LIMITED = {"maxmemory": "1000"}
EVICTING = StatedMemory(5, "volatile-lru")


@pytest.mark.parametrize(
    ("info", "stated", "limit_bytes", "eviction", "missing"),
    [
        ({}, NOTHING_STATED, None, UNKNOWN, "redis-maxmemory and redis-maxmemory-policy"),
        ({"maxmemory": "many"}, StatedMemory(policy="noeviction"), None, SAFE, "redis-maxmemory"),
        ({}, StatedMemory(policy="allkeys-lru"), None, UNKNOWN, "redis-maxmemory"),
        ({}, StatedMemory(5), 5, UNKNOWN, "redis-maxmemory-policy"),
        ({}, StatedMemory(0), 0, SAFE, None),
        ({}, StatedMemory(5, "noeviction"), 5, SAFE, None),
        ({}, EVICTING, 5, UNSAFE, None),
        ({"evicted_keys": "1"}, StatedMemory(5, "noeviction"), 5, UNSAFE, None),
        (LIMITED, NOTHING_STATED, 1000, UNKNOWN, "redis-maxmemory-policy"),
        (LIMITED | {"maxmemory_policy": "allkeys-lru"}, StatedMemory(0, "noeviction"), 1000, UNSAFE, None),
        (LIMITED | {"maxmemory_policy": "noeviction", "evicted_keys": 9}, EVICTING, 1000, SAFE, None),
        ({"maxmemory": 0, "maxmemory_policy": "allkeys-lru"}, StatedMemory(5), 0, SAFE, None),
    ],
)
def test_a_report_wins_over_a_statement_and_silence_is_unknown(info, stated, limit_bytes, eviction, missing):
    facts = ServerFacts(info, stated)
    assert (facts.limit_bytes, facts.eviction) == (limit_bytes, eviction)
    assert bool(facts.eviction_warning()) == (eviction is UNSAFE)
    unknown = facts.unknown_memory("Redis")
    assert (unknown and unknown.remedy.rpartition(" settings to ")[2]) == missing


def test_evictions_before_the_first_reply_prove_nothing():
    assert ServerFacts({"evicted_keys": "3"}).as_reported.eviction is UNKNOWN


@pytest.mark.parametrize(
    ("info", "safety"), [({}, UNKNOWN), ({"aof_enabled": "0"}, UNSAFE), ({"aof_enabled": 1}, SAFE)]
)
def test_persistence(info, safety):
    assert ServerFacts(info).persistence is safety


async def test_evictions_count_again_after_a_restart_has_reset_their_counter():
    counts = iter((500, 0, 1))

    async def call(*command):
        return b"evicted_keys:%d\r\n" % next(counts)

    reader = FactReader(StatedMemory(5, "noeviction"))
    assert [(await reader.read(call)).eviction for _ in range(3)] == [SAFE, SAFE, UNSAFE]


KEPT = {"maxmemory": 0, "aof_enabled": 1}
STOCK = KEPT | {"aof_enabled": 0, "connected_slaves": 0, "repl_backlog_active": 0}


@pytest.mark.parametrize(
    ("info", "stated", "named"),
    [
        (KEPT, NOTHING_STATED, None),
        (STOCK, NOTHING_STATED, "`appendonly yes`"),
        (STOCK, StatedMemory(is_durable=True), None),
        (STOCK | {"connected_slaves": 1}, NOTHING_STATED, None),
        (STOCK | {"repl_backlog_active": 1}, NOTHING_STATED, None),
        ({"maxmemory": 0}, NOTHING_STATED, "`redis-durable`"),
        ({"aof_enabled": 1}, NOTHING_STATED, "`redis-maxmemory-policy`"),
        ({"aof_enabled": 1}, StatedMemory(policy="allkeys-lru"), "`noeviction`"),
        ({}, StatedMemory(policy="noeviction", is_durable=True), None),
        (KEPT | {"maxmemory_policy": "allkeys-lru"}, NOTHING_STATED, None),
        (KEPT | {"maxmemory": 1000, "maxmemory_policy": "allkeys-lru"}, StatedMemory(is_durable=True), "`noeviction`"),
    ],
)
def test_a_server_that_could_lose_durable_messages_names_its_setting(info, stated, named):
    why = ServerFacts(info, stated).why_unsafe
    assert named in why if named else why is None
