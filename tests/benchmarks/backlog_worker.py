"""A plain Redis worker that takes batches, as the NATS worker beside it does: `backlog_worker REDIS_URL`."""

import json
import sys
import time
from base64 import b64decode

from redis import Redis

from tests.faults.backlogs.nats_reader import BATCH_MAX
from tests.faults.backlogs.records import Recorder
from tests.support.gateways import response_json


def work(recorder: Recorder, redis: Redis) -> None:
    print("reading", file=sys.stderr)
    while not recorder.is_stopping:
        count = min(BATCH_MAX, recorder.quick_count()) or 1
        if popped := redis.blmpop(1, 1, "msgbus.order.new", direction="RIGHT", count=count):
            requests = list(map(json.loads, popped[1]))
            time.sleep(sum(recorder.record(b64decode(request["dat"])) for request in requests))
            redis.lpush("msgbus.system.reply", *(response_json(request, b"") for request in requests))


if __name__ == "__main__":
    work(Recorder(), Redis.from_url(sys.argv[1], socket_timeout=None))
