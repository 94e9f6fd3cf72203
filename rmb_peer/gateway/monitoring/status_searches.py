"""What the status page asks on demand: the search for a message, and the table of one-way messages."""

import asyncio
import re
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from rmb_peer.durable.resending.former_uids import latest_attempts
from rmb_peer.gateway.monitoring.status_tables import ROWS_MAX, one_way_table
from rmb_peer.inspection.answer import Order, search
from rmb_peer.inspection.gateway_rows import gateway_page
from rmb_peer.inspection.store_reader import StoreReader, clock_text
from rmb_peer.inspection.timeline import Timeline, as_json
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.codec.tracking import Query
from rmb_peer.runtime.display.durations import span_text

RETRIES_MAX = 10
"""Number of a message's retries that a search follows. It can have one for each site."""


def read_messages(wanted: Mapping[str, str], store: StoreReader) -> dict[str, Any]:
    """Return the table of the one-way messages that match the untrusted `state`, `site`, `command` and `older_than_s`.

    It asks the gateway for one page, which bounds the work beside any backlog. Raises like `gateway_rows`.
    """
    state, site, command, age = (wanted.get(name, "").strip() for name in ("state", "site", "command", "older_than_s"))
    if not re.fullmatch("[0-9]{0,12}", age):
        raise BadRequest("`older_than_s` must be a whole number of seconds")
    query = Query("", [state] if state else [], [site] if site else [], command, int(age or 0), ROWS_MAX + 1)
    rows, after = gateway_page(store, query)
    return {"table": one_way_table(rows, is_complete=after is None), "read_at": _now_text()}


def read_search(text: str, store: StoreReader) -> dict[str, Any]:
    """Return the answer to a search. For a uid, it has what has become of that message's order since."""
    answer = search(store, text)
    orders = list(answer.orders)
    if orders and all(one.present.uid == text for one in orders):
        latest = {one.site: one for one in sorted(_continued(store, orders), key=_began_s)}
        orders = [latest.get(one.site, one) for one in orders]
    return {
        "headline": orders[0].sentence if len(orders) == 1 else answer.headline,
        "orders": [
            {
                "site": one.site,
                "sentence": one.sentence,
                "verdict": one.present.verdict,
                "uid": one.present.uid,
                "messages": list(map(_message_json, one.messages)),
            }
            for one in orders
        ],
        "notes": answer.notes,
        "read_at": _now_text(),
    }


def _continued(store: StoreReader, orders: list[Order]) -> Iterator[Order]:
    """Yield the orders of one message with its other versions: the retries of its letters, and those with its key."""
    uid, key = orders[0].present.uid, orders[0].key
    failed = {one.site: one for one in orders if one.present.verdict == "failed"}
    attempts = asyncio.run(latest_attempts(partial(asyncio.to_thread, store.call), uid)) if failed else []
    for attempt in [one for one in attempts if one.uid != uid][:RETRIES_MAX]:
        for retry in search(store, attempt.uid).orders:
            if first := failed.get(retry.site):
                sentence = f"Sent again: {retry.sentence}"
                yield replace(retry, sentence=sentence, messages=retry.messages + first.messages)
    if key:
        sites = {one.site.removeprefix("twin ") for one in orders}
        sites |= {str(twin) for twin, name in store.site_names().items() if name in sites}
        for order in search(store, key, sites).orders:
            if len(order.messages) > 1 and any(one.uid == uid for one in order.messages):
                yield order


def _began_s(order: Order) -> float:
    return min((step.at_s for step in order.present.steps), default=0)


def _message_json(message: Timeline) -> dict[str, Any]:
    fields = as_json(message)
    for step in fields["steps"]:
        step["when"] = f"{clock_text(step['at_s'])[:19]}  +{span_text(step['at_s'] - message.steps[0].at_s)}"
    return fields


def _now_text() -> str:
    return time.strftime("%H:%M:%S. Times are the gateway's (%Z)")
