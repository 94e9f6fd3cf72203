"""The rows whose messages wait in a gateway's Redis."""

import json
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from pathlib import Path

from redis.asyncio import Redis

from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.queues import keys
from tests.faults.backlogs.programs import OFFICE
from tests.faults.backlogs.row import Row
from tests.support.waiting import PATIENCE_S, until

BATCH = 2000
DURABLE = {"dst": OFFICE, "cmd": "order.new", "keep": 86400, "one_way": True, "receipt": "accepted"}
SLOWEST_PER_S = 700
"""A delay allows for this rate, so that the whole backlog waits at once. On a slower machine, only a part does."""


def redis_of(site: Path) -> Redis:
    return Redis.from_url(url_in(site / "store"), socket_timeout=None, socket_connect_timeout=None)


async def submit(site: Path, list_name: str, requests: list[dict]) -> dict:
    """Push requests to a site's gateway, wait until it has accepted all, and return the last receipt."""
    async with redis_of(site) as redis:
        for first in range(0, len(requests), BATCH):
            batch = [json.dumps(request | {"ret": "receipts"}) for request in requests[first : first + BATCH]]
            await redis.lpush(list_name, *batch)
            receipts = []
            while len(receipts) < len(batch):
                popped = await redis.blmpop(PATIENCE_S, 1, "receipts", direction="RIGHT", count=BATCH)
                assert popped, f"{site.name} accepts nothing after {first + len(receipts)} messages"
                receipts += map(json.loads, popped[1])
            for receipt in receipts:
                assert not receipt["err"], receipt
    return receipts[-1]


class GatewayRow(Row):
    """A relay, and a gateway for the reader and each author. A gateway's embedded Redis restarts with it."""

    reader_kind = "service"

    def flags(self, site: str) -> tuple[str, ...]:
        return ()

    async def set_up(self) -> None:
        sites = (*self.authors, OFFICE)
        await self.programs.start_network(*sites)
        for site in sites:
            await self.programs.start_gateway(site, *self.flags(site))
        await self.programs.add_reader("sdk_reader", self.reader_kind, url_in(self.folder / OFFICE / "store")).start()


class Durable(GatewayRow):
    def fields(self, count: int) -> dict:
        """Return the further fields of `count` messages that are sent together."""
        return {}

    async def send(self, author: str, texts: list[str]) -> None:
        fields = DURABLE | self.fields(len(texts))
        await submit(self.folder / author, keys.LOCAL_REQUESTS, [fields | {"json": text} for text in texts])


class Scheduled(Durable):
    def fields(self, count: int) -> dict:
        due = datetime.now(UTC) + timedelta(seconds=min(count - 1, 5) + count / SLOWEST_PER_S)
        return {"one_way": {"not_before": due.isoformat(timespec="seconds")}}

    async def build_backlog(self, count: int) -> None:
        """The receiver also restarts before the messages are due."""
        await super().build_backlog(count)
        async with redis_of(self.folder / OFFICE) as redis:
            await until(lambda: redis.exists(keys.LATER, keys.command_list("order.new")))
        await self.programs[OFFICE].restart()


class Retries(Durable):
    is_ordered = False

    def fields(self, count: int) -> dict:
        return {"tag": str(count / SLOWEST_PER_S)}


class Topics(GatewayRow):
    authors = ("faro", "porto")
    reader_kind = "topic"

    async def send(self, author: str, texts: list[str]) -> None:
        await submit(self.folder / author, keys.PUBLICATIONS, [{"top": "backlog", "json": text} for text in texts])


class OrderedList(GatewayRow):
    absent = "alpha"
    reader_kind = "order"

    def flags(self, site: str) -> tuple[str, ...]:
        if site == OFFICE:
            return ("--order", "px/alpha.json", "--order-groups", "backlog")
        return ("--order", "px/beta.json")

    async def set_up(self) -> None:
        self.programs.add_px_members()
        for name in self.programs:
            await self.start(name)
        await super().set_up()

    async def send(self, author: str, texts: list[str]) -> None:
        payloads = [b64encode(json.dumps(text).encode()).decode() for text in texts]
        await submit(self.folder / author, keys.ORDERED, [{"ver": 1, "grp": "backlog", "dat": one} for one in payloads])
