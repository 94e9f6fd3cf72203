"""A page with everything on it, served for tests: the data of the picture in the manual, and a stranger's tricks."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from math import sin
from pathlib import Path
from typing import Any

from relay.settings.operations import OperationSettings
from rmb_peer.durable.letters.letter import Letter
from rmb_peer.gateway.monitoring.status_tables import Activity, one_way_table
from rmb_peer.gateway.monitoring.status_view import SERIES, view_of
from rmb_peer.inspection.dead_groups import letter_groups
from rmb_peer.inspection.dead_offers import failure_facts
from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.inspection.recent_messages import RecentMessage
from rmb_peer.monitoring.http import serve_pages
from rmb_peer.monitoring.status_page.access import Access, TokenFile
from rmb_peer.monitoring.status_page.history import STEPS, History
from rmb_peer.monitoring.status_page.routes import Source, StatusPage
from rmb_peer.monitoring.status_page.view import View
from rmb_peer.queues.codec.tracking import Row
from tests.support.federation import nodes
from tests.support.relay import request, send
from tests.support.rmb_rs_relay import Whim, rmb_rs_relay
from tests.support.status_token import TOKEN_FILE
from tests.support.waiting import until

NOW_S = 1_800_000_000.0
TRICK = '<img src=x onerror="document.title=1">\u202egnp.exe'
"""Markup, and a character that turns the reading direction."""

LIVE: dict[str, Any] = {
    "at_s": NOW_S,
    "started_at_s": NOW_S - 3 * 86_400,
    "version": "0.8.0",
    "state": "running",
    "store_trouble": None,
    "last_error": {"at_s": NOW_S - 80, "text": "no answer in time (twin 12)"},
    "refused": {"not allowed": 3, "in clear": 0},
    "relays": [
        {"url": "wss://relay.example.org", "connected": True, "rtt_ms": 18.4, "unconfirmed": 2, "last_error": None},
        {
            "url": "wss://relay2.example.org",
            "connected": False,
            "rtt_ms": None,
            "unconfirmed": 0,
            "last_error": {"at_s": NOW_S - 12, "text": "connection refused"},
        },
    ],
}
QUEUES = [Queue("msgbus.calc.add", "service", 14, 2.0), Queue("rmb:outbox", "outbox", 2, 0.4)]
STEP = {"when": "2027-01-15 08:00:00  +0 ms", "source": "journal", "details": {"twin": 12}}
MESSAGE = {
    "uid": "0c9a2f6e-3d6f-4a53-9a71-0c5d7c6f1c11",
    "verdict": "answered",
    "summary": "all destinations have responded",
    "steps": [
        {"at_s": NOW_S, "code": "taken", "text": "taken from the program's list", "tone": "", **STEP},
        {"at_s": NOW_S + 0.021, "code": "answered", "text": "answered", "tone": "good", **STEP},
    ],
}

ROWS = [
    Row(
        "oslo", "waiting", int(NOW_S) - 80, "destination offline", "", "order-4712", str(MESSAGE["uid"]), "stock.order"
    ),
    Row(
        "lisbon", "delivered", int(NOW_S) - 9, "no worker there has finished it", "", "order-4713", "u5", "stock.order"
    ),
    Row(
        "lisbon",
        "failed",
        int(NOW_S) - 600,
        "its worker died 3 times",
        "may be done",
        "order-4698",
        "u4",
        "stock.order",
    ),
]
READ_AT = "08:00:00. Times are the gateway's (UTC)"


def sample_view(trick: str = "") -> View:
    """A gateway with one relay that is away; with a trick, a stranger has named a command."""
    queues = [*QUEUES, Queue(f"msgbus.{trick}", "service", 1, 3.0)] if trick else QUEUES
    live = {**LIVE, "last_error": {"at_s": NOW_S - 1, "text": trick}} if trick else LIVE
    uid, late = str(MESSAGE["uid"]), "no answer in time (twin 12)"
    recent = [
        RecentMessage(uid, NOW_S - 2, "out", (9,), ("lisbon",), "stock.count", "answered", "", "count-4711"),
        RecentMessage("u2", NOW_S - 9, "in", (9,), ("lisbon",), "calc.add", "under way", "queued for a service"),
        RecentMessage(
            trick or "u3", NOW_S - 80, "out", (12,), ("oslo",), trick or "report", "failed", trick or late, trick
        ),
    ]
    raw = b'{"dst": [9], "cmd": "stock.order"}'
    reason = trick or "its worker died 3 times"
    letter = Letter("1799999400000-0", NOW_S - 600, "request", reason, raw, "u4", "", ending_label="interrupted")
    names = {7: "porto", 9: "lisbon", 12: "oslo"}
    activity = Activity(names, {"calc.add": 4, "stock.count": 2}, recent, [letter], letter_groups([letter], names))
    live = {**live, "failed_durable": failure_facts(1, [letter], names, 0)}
    return view_of(live, 7, (True, {"relay_ms": 19.2}), queues, None, activity)


class FullHistory(History):
    """An hour of numbers, to which nothing is added."""

    def __init__(self) -> None:
        super().__init__(SERIES)
        sent = 0.0
        for number in range(STEPS + 1):
            busy = 1.2 + sin(number / 45) + 0.25 * sin(number / 7) ** 3
            sent += 120 * max(busy, 0.1)
            numbers = {"sent": sent, "queued": sent / 4 + number, "failed": number // 90, "in_flight": round(9 * busy)}
            super().add(number * 10.0, numbers)

    def add(self, at_s: float, numbers: Mapping[str, float]) -> None:
        pass


@asynccontextmanager
async def sample_page(view: View, access: Access | None = None, /, **parts: Any) -> AsyncIterator[str]:
    """Serve it with an hour of numbers; the address of its port. `parts` replace those of its `Source`."""
    source = Source(partial(_same, view), _no_numbers, (), _find, messages=_messages)
    page = StatusPage(replace(source, **parts), access or TokenFile(TOKEN_FILE, None))
    page._history = FullHistory()
    async with serve_pages("127.0.0.1", 0, {}, "test/1", page.add_to) as address:
        yield address


@asynccontextmanager
async def relay_that_waits(folder: Path, refusals: int = 1) -> AsyncIterator[tuple[Any, Any]]:
    """A whole relay with a message for another one, which says so many times to come back in five minutes."""
    async with nodes(folder, 1) as [node], rmb_rs_relay() as far:
        await node.stop()
        await node.start(operating=OperationSettings(status_token_file=TOKEN_FILE))
        node.directory.add(7, relays=(node.name,))
        node.directory.add(9, relays=(far.name,))
        far.whims.extend(Whim(503, headers={"Retry-After": "300"}) for _ in range(refusals))
        async with node.client(7) as sender:
            await send(sender, request(7, 9, "waits"))
            await until(lambda: node.fails(far.name))
            await until(lambda: node.waits_for(far.name) == 1)
            yield node, far


async def _same(view: View) -> View:
    return replace(view)


async def _no_numbers() -> Mapping[str, float]:
    return {}


async def _messages(wanted: Mapping[str, str]) -> dict[str, Any]:
    rows = [row for row in ROWS if wanted["state"] in ("", row.state) and wanted["site"] in ("", row.site)]
    return {"table": one_way_table(rows, is_complete=True), "read_at": READ_AT}


async def _find(name: str) -> dict[str, Any]:
    if name not in ("my-ref", MESSAGE["uid"]):
        return {"headline": f"This gateway has no record of {name}", "orders": [], "notes": [], "read_at": READ_AT}
    sentence = "my-ref was handled by oslo at 08:00"
    order = {"site": "oslo", "sentence": sentence, "verdict": "answered", "uid": MESSAGE["uid"], "messages": [MESSAGE]}
    return {"headline": sentence, "orders": [order], "notes": [], "read_at": READ_AT}
