"""A twin that was asked once cannot fill the store with answers."""

from types import SimpleNamespace

import orjson
import pytest

from rmb_peer.gateway.receiving.extra_answers import RELAYS, ExtraAnswers
from rmb_peer.queues.keys import LOCAL_REQUESTS
from rmb_peer.queues.lists import service_lists
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.direct_peer import direct_peer
from tests.support.gateways import request_json, running_node
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import until


def test_as_many_are_free_as_were_asked_for():
    """A twin may be named twice, and a relay may speak of each destination."""
    answers, request = ExtraAnswers(), SimpleNamespace(uid="u", destinations=(7, 7, 8))
    assert [answers.payer(request, twin) for twin in (7, 7, 7, 8, 8, 0, 0, 0, 0)] == [0, 0, 7, 0, 8, 0, 0, 0, RELAYS]


@pytest.mark.only("rmb.1")
async def test_further_answers_wait_within_the_share_of_their_sender(monkeypatch):
    """The rest are dead letters. Its answer to another request still comes, and what is read makes room."""
    monkeypatch.setattr(service_lists, "MEASURE_EVERY_S", 0)
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url], waiting_bytes_max=40_000) as node,
        direct_peer(registry, relay.url) as peer,
    ):
        redis = node.database.redis
        counts = node.endpoint.counts
        redis.lpush(LOCAL_REQUESTS, *(request_json(peer.twin.id, ref=name) for name in "ab"))
        first, second = await peer.receive(), await peer.receive()
        for number in range(10):
            await peer.send(peer.response(first, b"%d" % number))
        await peer.send(peer.response(second, b"asked for"))
        await until(lambda: counts["delivered"] + counts["share used"] == 11)
        assert redis.ttl("my-ret") == -1
        assert [orjson.loads(raw)["ref"] for raw in redis.rpop("my-ret", 20)] == list("aaab")
        await until(lambda: len(node.database.dead), equals=7)
        await peer.send(peer.response(first, b"later"))
        await until(lambda: redis.llen("my-ret"))
