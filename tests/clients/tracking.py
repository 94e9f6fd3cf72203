"""Behaviours of `where`, with gateways and with the library's fake."""

import json
import signal
import time

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.codec.tracking import NO_RESPONSE, ROWS_MAX, STATES, Row, rejection_json
from tests.clients.calling import failure, time_in
from tests.clients.moving import cancel_one, send_keyed
from tests.support.schemas import faults
from tests.support.waiting import until


async def _rows(bench, **filters):
    outcome = await bench.ask("where", filters=filters)
    assert "rows" in outcome, outcome
    return [Row(**fields) for fields in outcome["rows"]]


async def _states(bench, **filters):
    """The key and state of each row of these behaviours. Earlier behaviours have left other rows."""
    return sorted((row.key, row.state) for row in await _rows(bench, **filters) if row.key.startswith("where-"))


async def _schedule(bench):
    """Return the time and the uid."""
    due = time_in(3600).replace(microsecond=0)
    return int(due.timestamp()), await send_keyed(bench, 1, "where-later", not_before=due.isoformat())


async def _check_rows(bench, began_s, due_s, uid):
    """`where-done` is handled, `where-broken` has failed, and `where-later` is scheduled."""
    done, broken, later = ("where-done", "handled"), ("where-broken", "failed"), ("where-later", "scheduled")
    [row] = await _rows(bench, key="where-later")
    assert row == Row("porto", "scheduled", row.since, "", "", "where-later", uid, "manual", due_s)
    assert began_s - 2 <= row.since <= time.time() + 2
    [row] = await _rows(bench, key="where-broken")
    assert (row.state, row.work, row.due) == ("failed", "failed", None)
    assert "failed" in row.why
    assert await _states(bench, key="where-done") == [done]
    assert await _states(bench) == [broken, later]
    assert await _states(bench, states=["scheduled"], sites=["faro", "porto"], command="manual") == [later]
    await until(lambda: _states(bench, states=["handled", "failed"]), equals=[broken, done])  # the journal lags
    for filters in ({"sites": ["faro"]}, {"command": "other"}, {"older_than_s": 86400}, {"key": "where-unused"}):
        assert await _states(bench, **filters) == []

    invalid = await bench.ask("where", filters={"states": ["lost"]})
    assert failure(invalid) == ((None, None) if bench.language.name == "python" else (400, False))  # a ValueError
    assert ", ".join(STATES) in invalid["error"]["message"]
    assert "empty" in (await bench.ask("where", filters={"key": ""}))["error"]["message"]

    for key, work in (("where-later", "not run"), ("where-broken", "may be done")):
        await cancel_one(bench, key=key, in_order=True)
        assert [(row.state, row.work) for row in await _rows(bench, key=key)] == [("cancelled", work)]
    assert await _states(bench) == []


async def where_follows_a_message(bench):
    began_s = time.time()
    due_s, uid = await _schedule(bench)
    requests = []
    for key in ("where-done", "where-broken"):
        await send_keyed(bench, 1, key)
        requests.append(await bench.request())
    await until(lambda: _states(bench, key="where-broken"), equals=[("where-broken", "delivered")])
    await bench.respond(requests[0])
    await bench.respond(requests[1], err={"code": 422, "message": "failed"})
    await until(lambda: _states(bench), equals=[("where-broken", "failed"), ("where-later", "scheduled")])
    await _check_rows(bench, began_s, due_s, uid)


async def fake_says_where_a_message_is(bench):
    began_s = time.time()
    assert not await bench.open("fake")
    await send_keyed(bench, "outdated", "where-done", 3600)
    await send_keyed(bench, "counts", "where-done", supersede=True)
    await send_keyed(bench, "repeat", "where-done")
    await bench.ask("send", json="fails", key="where-broken")
    assert await bench.ask("due", not_before=time_in(0).isoformat()) == {"ran": [1, "fails"]}  # 1 was delivered
    assert await _states(bench, states=["cancelled"]) == [("where-done", "cancelled")]
    await _check_rows(bench, began_s, *await _schedule(bench))


async def where_works_on_a_full_redis(bench):
    await bench.round_trip()
    redis = bench.lisbon.redis
    limit = (await redis.config_get("maxmemory"))["maxmemory"]
    await redis.config_set("maxmemory", 1000)
    try:
        assert await _rows(bench, key="where-unused") == []
    finally:
        await redis.config_set("maxmemory", limit)
    await bench.round_trip()


async def where_reads_all_pages_or_times_out(bench):
    """The gateway is paused, and the test responds in its place."""

    async def respond(response):
        query = json.loads(await until(lambda: redis.rpop(keys.QUERIES)))
        assert faults("where_query", query) == []
        await redis.lpush(query["ret"], response)
        return query

    redis = bench.lisbon.redis
    rows = [Row("7", "waiting", None, 'a,"json":1 €'), Row("faro", "scheduled", 5, "", "", "k", "u", "c", 2**32)]
    first, second = ([row._asdict() | {"newer": [1]}] for row in rows)
    assert await _rows(bench, key="where-unused") == []
    bench.lisbon.gateway.process.send_signal(signal.SIGSTOP)
    try:
        await redis.lpush(keys.QUERIES, "{}")  # ends the gateway's blocking read
        await redis.delete(keys.QUERIES)
        bench.begin("where", filters={"command": "c"})
        pages = ((first, "a"), ([], "b"), (second, None))
        queries = [await respond(json.dumps({"rows": found, "next": after})) for found, after in pages]
        assert await bench.outcome() == {"rows": [row._asdict() for row in rows]}
        asked = [(one["where"].get("after") or "", one["where"]["command"], one["where"]["limit"]) for one in queries]
        assert asked == [(after, "c", ROWS_MAX) for after in ("", "a", "b")]
        assert not await redis.exists(*(one["ret"] for one in queries))

        bench.begin("where", filters={})
        await respond(rejection_json(BadRequest("a reason")))
        outcome = await bench.outcome()
        assert failure(outcome)[0] == 400 and "a reason" in outcome["error"]["message"]

        for timeout_s in (0.2, 2, 20):  # the next one, if the machine was too slow
            outcome = await bench.ask("where", filters={}, timeout=timeout_s)
            if failure(outcome)[0] != 503:
                break
        assert failure(outcome)[0] == 408 and NO_RESPONSE in outcome["error"]["message"]
        assert not await redis.exists(keys.QUERIES)
    finally:
        bench.lisbon.gateway.process.send_signal(signal.SIGCONT)
