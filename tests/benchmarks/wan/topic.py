"""A burst on a topic across the link, beside the time that its raw bytes need."""

import base64
import json
import threading
import time
from contextlib import suppress

from redis import RedisError

from tests.benchmarks.wan.sites import Sites, require
from tests.benchmarks.wan.telemetry import telemetry


def topic(sites: Sites) -> dict[str, float | None]:
    """Measure a burst that is published at `a`, with a subscriber at `b`."""
    sites.start_gateways()
    sites.slow_down()
    publisher, subscriber = sites.a.redis(), sites.b.redis()
    subscriber.lpush("msgbus.system.subscribe", json.dumps({"ver": 1, "top": "news", "ret": "received"}))

    def publish(*messages: bytes) -> None:
        with suppress(RedisError):  # the run ended first
            for message in messages:
                fields = {"ver": 1, "top": "news", "dat": base64.b64encode(message).decode()}
                publisher.lpush("msgbus.system.publish", json.dumps(fields))

    require("the first message", lambda: publish(b"hi") or json.loads(subscriber.brpop("received", 2)[1])["dat"])
    while subscriber.brpop("received", 3):
        pass
    messages = telemetry(min(20_000, max(2000, int(sites.profile.mbit * 3000))))
    before, start_s, arrived, missed = sites.wire_bytes(), time.monotonic(), 0, 0
    threading.Thread(target=publish, args=messages, daemon=True).start()
    while arrived + missed < len(messages) and time.monotonic() < start_s + sites.limit_s:
        if entry := subscriber.brpop("received", 1):
            fields = json.loads(entry[1])
            arrived += bool(fields["dat"])
            missed += fields["missed"][1] - fields["missed"][0] + 1 if fields["missed"] else 0
    return {
        "messages": len(messages),
        "arrived": arrived,
        "missed": missed,
        "burst_s": time.monotonic() - start_s if arrived + missed >= len(messages) else None,
        "raw_s": sum(map(len, messages)) / sites.profile.bytes_per_s,
        "wire_bytes_each": (sites.wire_bytes() - before) / arrived if arrived else None,
    }
