"""The gateway's part in publishing, played by a test on a real Redis."""

import json

from rmb_peer.queues import keys
from rmb_peer.queues.codec.topic_messages import complete, read_publication, topic_message
from tests.support.waiting import PATIENCE_S


async def take_publications(redis, count):
    return [read_publication((await redis.brpop([keys.PUBLICATIONS], PATIENCE_S))[1]) for _ in range(count)]


async def confirm(redis, publications, first=1, error=None):
    """Push the receipts, numbered from `first`."""
    for number, one in enumerate(publications, first):
        receipt = complete(topic_message(one.topic, source="7", number=number, now_s=1, reference=one.reference))
        await redis.lpush(one.reply_to, json.dumps(json.loads(receipt) | {"err": error}))
