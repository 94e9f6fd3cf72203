"""A Redis without persistence is always shown, and is a problem only while durable messages are in use."""

from redis import Redis

from rmb_peer.commands import status
from rmb_peer.durable.keys import SENDERS
from rmb_peer.inspection.persistence import IN_USE_S
from rmb_peer.queues import keys
from tests.inspection.test_health import publish
from tests.support.processes import run_here
from tests.support.services import valkey


async def test_only_durable_messages_need_persistence(tmp_path):
    async with valkey(tmp_path, port=0) as (server, redis):
        with Redis.from_url(server.url, client_name=f"{keys.GATEWAY_CLIENT_PREFIX}test") as gateway:
            publish(gateway)
            for setting, used_s_ago, healthy in (("yes", 0, True), ("no", 2 * IN_USE_S, True), ("no", 0, False)):
                await redis.config_set("appendonly", setting)
                await redis.zadd(SENDERS, {"7": gateway.time()[0] - used_s_ago})
                shown = await run_here(status.main, "--check", "--redis", server.url)
                assert (shown.code == 0, "are not durable" in str(shown.out)) == (healthy, setting == "no")
