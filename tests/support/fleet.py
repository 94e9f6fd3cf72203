"""Many sites of a named network without processes: their directory entries, records, sessions and reports in Redis."""

import time

import orjson

from relay.directory.identity import read_network
from relay.directory.store import PAGE, DirectoryStore
from relay.directory.writer import DirectoryWriter
from relay.store import keys
from rmb_peer.protocol.directory.facts import NEW_ID_MIN, PRIMARY_PLACE, Membership, Site, fact_of
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from tests.support.hosted_registry import signer


async def add_healthy_sites(relay, names, group):
    """Add sites that the relay takes for connected, and that have reported no problem."""
    directory = DirectoryStore(relay.redis)
    (primary,) = map(fact_of, await directory.get([PRIMARY_PLACE]))
    writer = DirectoryWriter(directory, await read_network(relay.redis), primary.relay)
    sites = list(enumerate(names, NEW_ID_MIN + await directory.count_sites(())))
    for start in range(0, len(sites), PAGE // 2):
        facts, pipe = [], relay.redis.pipeline(transaction=False)
        for twin, name in sites[start : start + PAGE // 2]:
            key = signer(name)
            facts += [Site(twin, key.account, name), Membership(twin, group)]
            record = sign_twin(Twin(twin, key.account, frozenset([relay.name]), None, 1), key)
            pipe.hset(keys.REGISTRY_RECORDS, twin, orjson.dumps(record.to_json()))
            pipe.hset(keys.CONTACTS, twin, f"{int(time.time()) + 3600} 0.8.0")  # nothing renews it
            pipe.hset(keys.presence_key(twin), "", "nowhere")
            pipe.set(f"{keys.SITE_PROBLEMS}{twin}", "[]")
        await writer.add(*facts)
        await pipe.execute()
