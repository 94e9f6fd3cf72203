"""Asks the running gateway for the state of one-way messages, through a synchronous client."""

import time
import uuid
from collections.abc import Iterator

from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.queues import keys
from rmb_peer.queues.codec.tracking import NO_RESPONSE, Query, Row, query_json, read_page
from rmb_peer.store.full import run_despite_full

PAGE_S_MAX = 30.0
"""The first query for a key builds an index, which takes some seconds beside a large backlog."""


class NoGateway(Exception):
    """The gateway does not answer the query."""


def gateway_rows(store: StoreReader, query: Query) -> Iterator[Row]:
    """Yield the rows of all pages.

    Raises:
        NoGateway, RedisError: the query has no response.
        BadRequest: it is invalid.
    """
    after: str | None = ""
    while after is not None:
        rows, after = gateway_page(store, query._replace(after=after))
        yield from rows


def gateway_page(store: StoreReader, query: Query) -> tuple[list[Row], str | None]:
    """Return the rows of one page, and the `after` of the next; `None` at the end. Raise like `gateway_rows`."""
    if not query.after and not store.gateway_state()["running"]:
        raise NoGateway("the gateway is not running")
    reply_list = f"rmb-where.{uuid.uuid4().hex}"
    entry = query_json(query, reply_list)
    store.run(run_despite_full, [("LPUSH", keys.QUERIES, entry)])
    end_s = time.monotonic() + PAGE_S_MAX
    while (popped := store.call("BRPOP", reply_list, 1)) is None:  # within the timeout of the connection
        if time.monotonic() > end_s or store.gateway_state()["stale"]:
            store.call("LREM", keys.QUERIES, 1, entry)
            raise NoGateway(NO_RESPONSE)
    return read_page(popped[1])
