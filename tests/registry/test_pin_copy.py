"""What a gateway writes back into a Redis that went back to an earlier state."""

from redis.asyncio import Redis

from rmb_peer.registry.known_twins import KNOWN_TWINS
from rmb_peer.registry.pin_copy import PinCopy


async def test_the_directory_is_brought_up_to_date_and_an_accepted_pin_stays(store_of_worker):
    async with Redis.from_url(store_of_worker) as redis:
        await redis.flushdb()
        await redis.hset(KNOWN_TWINS, "7 hq", "first")
        copy = PinCopy()
        directory = (await copy.open(redis.execute_command, None)).directory_table()
        await directory.put_many({"relay": "new", "address": "dropped"})
        await directory.delete("address")
        await redis.hset(KNOWN_TWINS, "7 hq", "accepted")
        await redis.hset(f"{KNOWN_TWINS}:directory", "relay", "old")
        for command in copy.commands():
            await redis.execute_command(*command)
        assert await directory.matching("*") == {"relay": b"new"}
        assert await redis.hget(KNOWN_TWINS, "7 hq") == b"accepted"
