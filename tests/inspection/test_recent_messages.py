"""The list of recent messages, read from a real Valkey."""

import json
from typing import Any

from redis import Redis

from rmb_peer.cli import main
from rmb_peer.inspection.recent_calls import read_asked
from rmb_peer.queues import keys
from rmb_peer.queues.records.journal_chunks import pack
from tests.support.processes import run_here
from tests.support.services import emptied


async def test_where_lists_the_newest_requests_with_names(store_of_worker: str) -> None:
    async with emptied(store_of_worker) as redis:
        empty = await run_here(main, "where", "--redis", store_of_worker)
        assert (empty.code, empty.out, "no recent messages" in empty.err) == (0, b"", True)
        await redis.hset(keys.NAMES, mapping={"7": "lisbon", "8": "\x1b[2J", "x": "ghent"})
        older = [(at_ms, f"old-{at_ms}", "taken", {"cmd": "a", "dst": [9]}) for at_ms in range(30)]
        newer: list[Any] = [
            (100, "out", "taken", {"cmd": "stock.count", "dst": [7, 8, "and 3 more"]}),
            (101, "in", "received", {"source": "7:web", "kind": "request"}),
            (102, "in", "queued", {"source": "7:web", "list": "msgbus.e\x1bcho"}),
            (103, "out", "received", {"source": "7", "kind": "response"}),
            (104, "out", "answered", {"source": "7"}),
            (105, "rmb-probe-1", "received", {"source": "1", "kind": "request"}),
        ]
        for chunk in (pack(older), b"damaged", pack(newer)):
            await redis.xadd(keys.JOURNAL, {"c": chunk})
        listed = await run_here(main, "where", "--json", "--redis", store_of_worker)
        table = await run_here(main, "where", "--redis", store_of_worker)
    rows = [json.loads(line) for line in listed.out.splitlines()]
    assert len(rows) == 20
    assert [(row["direction"], row["peers"], row["command"]) for row in rows[:2]] == [
        ("in", ["lisbon"], "e\x1bcho"),
        ("out", ["lisbon", "8"], "stock.count"),
    ]
    assert (rows[1]["verdict"], rows[2]["uid"]) == ("answered", "old-29")
    assert b"to lisbon,8" in table.out
    assert b"\x1b" not in table.out


async def test_requests_by_name_show_their_site(store_of_worker: str) -> None:
    async with emptied(store_of_worker) as redis:
        await redis.hset(keys.NAMES, "7", "lisbon")
        events = [(1, name, "taken", {"cmd": "greet", "dst": [name]}) for name in ("lisbon", "lisbno")]
        await redis.xadd(keys.JOURNAL, {"c": pack(events)})
        listed = await run_here(main, "where", "--json", "--redis", store_of_worker)
        with Redis.from_url(store_of_worker) as reader:
            suggested = read_asked(reader).twins
    rows = {row["uid"]: (row["twins"], row["peers"]) for row in map(json.loads, listed.out.splitlines())}
    assert rows == {"lisbon": ([7], ["lisbon"]), "lisbno": ([], ["lisbno"])}
    assert suggested == {"7": {"greet": None}}


async def test_a_rejected_incoming_call_shows_its_command(store_of_worker: str) -> None:
    async with emptied(store_of_worker) as redis:
        events = [(1, "u", "refused", {"source": "7", "command": "stock.set", "code": 403, "why": "no rule"})]
        await redis.xadd(keys.JOURNAL, {"c": pack(events)})
        row = json.loads((await run_here(main, "where", "--json", "--redis", store_of_worker)).out)
    assert (row["direction"], row["command"], row["summary"]) == ("in", "stock.set", "rejected here (twin 7): no rule")


async def test_a_message_to_a_group_counts_its_sites(store_of_worker: str) -> None:
    events = [
        ("taken", {"cmd": "price", "dst": ["@shops"]}),
        *(("accepted", {"twin": twin}) for twin in (7, 8, 9)),
        *(("delivered", {"twin": twin, "awaited": True}) for twin in (7, 8, 9)),
        ("finished", {"source": "7"}),
    ]
    async with emptied(store_of_worker) as redis:
        await redis.xadd(keys.JOURNAL, {"c": pack([(1, "u", *event) for event in events])})
        row = json.loads((await run_here(main, "where", "--json", "--redis", store_of_worker)).out)
    assert (row["peers"], row["verdict"], row["summary"]) == (
        ["@shops"],
        "under way",
        "3 sites: 1 handled, 2 in progress",
    )
