"""A subscriber learns of a loss although every site that knew of it has restarted or left."""

import pytest

from rmb_peer.queues import keys
from tests.support.processes import with_constants
from tests.support.programs import network
from tests.support.topics import LIST, heard, publish, subscribe
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.release]


async def test_a_restarted_author_names_its_last_message(tmp_path, monkeypatch):
    for name, value in with_constants(tmp_path, {"rmb_peer.gossip.outbox.LINGER_S": 0}).items():
        monkeypatch.setenv(name, value)
    async with network(tmp_path, (), (), ()) as net:
        author, witness, reader = net.sites

        async def is_confirmed():
            return not await author.redis.exists(keys.TOPIC_OUTBOX)

        for place in (witness, reader):
            await subscribe(place, "news")
        await publish(author, "news", "heard")
        for place in (witness, reader):
            await heard(place, 1)
        await until(lambda: reader.redis.hexists(keys.TOPIC_GAPS, "news"))
        await reader.gateway.stop()
        await publish(author, "news", "lost")
        await heard(witness, 1)
        await until(is_confirmed)
        await witness.gateway.stop()
        await author.gateway.stop()

        await author.gateway.start()
        await reader.gateway.start()
        assert (await reader.pop(LIST))["err"]["code"] == 410
