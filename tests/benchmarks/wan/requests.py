"""Requests across the link, beside plain TCP; and how soon they work again after the link failed."""

import base64
import json
import os
import socket
import threading
import time
import uuid
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from statistics import median

from redis import RedisError

from tests.benchmarks.wan.sites import Site, Sites

BATCH_BYTES = 65536
LARGE_BYTES_MAX = 15 * 2**20
IDLE_S = OUTAGE_S = 60
MONTH_S = 30 * 86400


def requests(sites: Sites) -> dict[str, float | None]:
    """Measure single requests, a batch, and one large request in each direction, the first with a small one behind."""
    sites.start_gateways()
    for site in sites:
        _serve(site)
    sites.slow_down()
    up, down, second = _Caller(sites, sites.b), _Caller(sites, sites.a), _Caller(sites, sites.b)
    rate = sites.profile.bytes_per_s
    up.call([b"x"])
    before = sites.wire_bytes()
    lone_s = [up.call([bytes(100)]) for _ in range(11)]
    count = max(4, int(6 * rate / BATCH_BYTES))
    large = os.urandom(min(LARGE_BYTES_MAX, int(50 * rate)))
    figures = {
        "lone_ms": None if None in lone_s else 1000 * median(lone_s),
        "lone_wire_bytes": (sites.wire_bytes() - before) / len(lone_s),
        "batch_tcp_s": tcp_s(sites, count * BATCH_BYTES),
        "batch_s": up.call([os.urandom(BATCH_BYTES) for _ in range(count)]),
        "large_mb": len(large) / 1e6,
        "large_raw_s": len(large) / rate,
    }
    with ThreadPoolExecutor(1) as pool:
        small = pool.submit(lambda: time.sleep(0.5) or second.call([b"x"]))
        figures["large_up_s"] = up.call([large])
        figures["small_behind_large_s"] = small.result()
    return figures | {"large_down_s": down.call([large])}


def outage(sites: Sites) -> dict[str, float | None]:
    """Measure idle traffic, then the first request after a minute without packets and after a change of address."""
    sites.start_gateways()
    _serve(sites.a)
    sites.slow_down()
    caller = _Caller(sites, sites.b)
    caller.call([b"x"])
    time.sleep(3)  # the last acknowledgements are not idle traffic
    before = sites.wire_bytes()
    time.sleep(IDLE_S)
    figures = {"idle_mb_per_month": (sites.wire_bytes() - before) * MONTH_S / IDLE_S / 1e6}
    sites.link.shape(replace(sites.profile, loss_percent=100))
    time.sleep(OUTAGE_S)
    sites.slow_down()
    figures["after_outage_s"] = caller.call([b"x"])
    time.sleep(3)
    sites.b.change_address("10.77.0.3")
    return figures | {"after_new_address_s": caller.call([b"x"])}


class _Caller:
    """A program at one site that calls the service at the other."""

    def __init__(self, sites: Sites, site: Site) -> None:
        self._redis = site.redis()
        self._twin = (sites.b if site is sites.a else sites.a).twin
        self._limit_s = round(sites.limit_s)

    def call(self, payloads: Sequence[bytes]) -> float | None:
        """Return the seconds until all requests have a response, or None if one fails."""
        returns, start_s = uuid.uuid4().hex, time.monotonic()
        fields = {"ver": 1, "cmd": "size", "exp": self._limit_s, "dst": [self._twin], "ret": returns, "now": 0}
        for payload in payloads:
            self._redis.lpush("msgbus.system.local", json.dumps(fields | {"dat": base64.b64encode(payload).decode()}))
        for _ in payloads:
            entry = self._redis.brpop(returns, self._limit_s + 15)
            if entry is None or json.loads(entry[1])["err"]:
                return None
        return time.monotonic() - start_s


def _serve(site: Site) -> None:
    """Start a service that responds with the size of the request, until its Redis stops."""
    redis = site.redis()

    def respond() -> None:
        with suppress(RedisError):
            while True:
                request = json.loads(redis.brpop("msgbus.size", 0)[1])
                size = base64.b64encode(b"%d" % len(base64.b64decode(request["dat"]))).decode()
                response = {"ver": 1, "ref": request["ref"], "dst": request["src"], "dat": size, "now": 0}
                redis.lpush(request["ret"], json.dumps(response))

    threading.Thread(target=respond, daemon=True).start()


def tcp_s(sites: Sites, size: int) -> float:
    """Return the seconds that an open TCP connection needs to carry this many bytes from `b` to `a`."""
    sites.a.enter()
    with socket.create_server((sites.a.address, 0)) as server:
        sites.b.enter()
        with socket.create_connection(server.getsockname()) as sender, server.accept()[0] as receiver:
            start_s = time.monotonic()
            threading.Thread(target=sender.sendall, args=(bytes(size),), daemon=True).start()
            while size and (data := receiver.recv(2**20)):
                size -= len(data)
            return time.monotonic() - start_s
