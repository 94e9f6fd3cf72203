"""The tills and the office's staff, who use the application only through HTTP and NATS."""

import hashlib
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from random import Random

from examples.shops.run import SHOPS
from tests.faults.shops.checker import Call
from tests.faults.shops.world import PORT


def _digest(content):
    data = content if isinstance(content, bytes) else json.dumps(content, sort_keys=True).encode()
    return hashlib.sha256(data).hexdigest()[:16]


class Traffic:
    def __init__(self, world, hub, history, seed):
        self._world, self._hub, self._history, self._seed = world, hub, history, seed
        self._stopped = threading.Event()

    @contextmanager
    def flowing(self):
        pauses_s = {self.order: 2, self._photo: 15, self.stock: 3, self.tunnel: 3, self._receipt: 3}
        with ThreadPoolExecutor(len(pauses_s) * len(SHOPS)) as threads:
            loops = [threads.submit(self._repeat, shop, *pair) for shop in SHOPS for pair in pauses_s.items()]
            try:
                yield
            finally:
                self._stopped.set()
        for loop in loops:
            loop.result()

    def _repeat(self, shop, action, pause_s):
        """Run an action with rising numbers. After a failure, it gets the same number again."""
        random, number = Random(f"{self._seed} {shop} {action.__name__}"), 1
        while not self._stopped.is_set():
            number += action(shop, number)
            self._stopped.wait(pause_s * random.uniform(0.5, 1.5))

    def _call(self, kind, shop, request, /, **expected):
        start = time.time()
        try:
            response = request()
            error = "" if expected.items() <= response.items() else f"wrong response: {response}"
        except OSError as failure:
            error = repr(failure)
        self._history.calls.append(Call(kind, shop, start, time.time(), error))
        return not error

    def _send(self, kind, shop, number, body, content_type):
        request = partial(self._world.http, shop, f"/{kind}s/{shop}-{number}", body, content_type=content_type)
        if is_accepted := self._call("till", shop, request, stage="accepted"):
            self._history.accepted[f"{kind}-{shop}-{number}"] = _digest(body)
        return is_accepted

    def order(self, shop, number, count=1):
        body = json.dumps({"article": "tea", "count": count, "customer": f"{shop}-{number}"}, sort_keys=True)
        return self._send("order", shop, number, body.encode(), "application/json")

    def _photo(self, shop, number):
        random = Random(f"{self._seed} {shop} {number}")
        size = 1_200_000 if number % 15 == 0 else random.randrange(20_000, 200_000)
        return self._send("photo", shop, number, random.randbytes(size), "image/jpeg")

    def stock(self, shop, number=0):
        request = partial(self._world.http, "office", f"/stock/{shop}/article-{number}")
        return self._call("stock", shop, request, shop=shop, article=f"article-{number}")

    def tunnel(self, shop, number=0):
        request = partial(self._world.http, "office", f"/{shop}/till/prices?{number}", port=PORT + 4)
        return self._call("tunnel", shop, request, shop=shop)

    def _receipt(self, shop, number):
        with suppress(OSError):
            self._hub.publish(shop, number)
            self._history.receipts.setdefault(shop, []).append(number)
        return True  # an unconfirmed receipt may be stored, so it is not repeated

    def rows(self):
        rows = self._world.sql("SELECT id, content FROM sales_order")
        digests = [(row_id, _digest(content)) for row_id, content in rows]
        digests += self._world.sql("SELECT id, left(encode(sha256(content), 'hex'), 16) FROM sales_photo")
        return {row_id.partition("/")[2]: digest for row_id, digest in digests}

    def runs(self):
        log = (self._world.folder / "office/web.log").read_text()
        found = re.findall(r"(\d+\.\d+) saving '\d+/(\S+)', attempt (\d+)", log)
        return [(float(when), key, int(attempt)) for when, key, attempt in found]

    def price_starts(self, shop):
        """Return the id and time of each scheduled price that a shop's handler has run."""
        log = (self._world.folder / shop / "web.log").read_text()
        return [(int(number), float(when)) for when, number in re.findall(r"([\d.]+) price (\d+) starts", log)]

    def prices(self, site):
        """Return the cents of each article at a site, or `None` if a shop does not respond."""
        if site == "office":
            return dict(self._world.sql("SELECT article, cents FROM sales_price WHERE starts <= now() ORDER BY starts"))
        with suppress(OSError):
            return {name: price["cents"] for name, price in self._world.http(site, "/prices")["prices"].items()}
