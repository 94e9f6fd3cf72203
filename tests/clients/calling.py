"""Behaviours of `call`, `call many` and `send`. The test is the service."""

import asyncio
import json
import re
from base64 import b64encode
from datetime import UTC, datetime, timedelta, timezone

import pytest

from rmb_peer.queues.codec.messages import local_error
from rmb_peer.queues.lists.no_worker import NO_WORKER_TEXT
from tests.support.waiting import until

VALUES = ({"text": 'a "b"\n5 € 🙂', "list": [1, 2.5, None]}, "12", "", 0, False, [], "x" * 100_000)
BINARY = b64encode(bytes(range(256))).decode()
TIMEOUTS_S = (2, 8, 40)
"""For a call that must time out after its request has arrived: try the next one if the machine was too slow."""
TIMED_OUT = {(408, True), (504, True)}
"""The library's timeout or the gateway's, whichever comes first."""
TRACEPARENT = f"00-{'ab' * 16}-{'cd' * 8}-01"
NOT_RUN = (
    (404, NO_WORKER_TEXT.format("stock")),
    (102, "request expired before the service took it"),
    (503, "the service or its gateway has stopped: try again; the request was not run"),
)
"""Errors with which a gateway or worker says that no handler has run."""


def rejection(request, text):
    """Return a gateway's response to a library's malformed request."""
    return json.dumps(json.loads(local_error(request.get("ref"), 400, text)) | {"not_run": True})


def failure(outcome):
    assert "error" in outcome
    return outcome["error"]["code"], outcome["error"]["may_have_run"]


def by_site(outcome):
    assert "outcomes" in outcome
    sites = {one["site"]: one["result"] if "result" in one else failure(one) for one in outcome["outcomes"]}
    assert len(sites) == len(outcome["outcomes"])
    return sites


async def json_arrives_unchanged(bench):
    for value in VALUES:
        bench.begin("call", json=value)
        request = await bench.request()
        assert request["json"] == value
        await bench.respond(request, json=value)
        assert await bench.outcome() == {"result": value}


async def bytes_arrive_unchanged(bench):
    bench.begin("call", bytes=BINARY, **{"as": "bytes"})
    request = await bench.request()
    assert request["dat"] == BINARY
    await bench.respond(request, ver=1, now=0, dat=BINARY, shm=request["shm"])
    assert await bench.outcome() == {"result": BINARY}


async def result_can_be_text_or_empty(bench):
    for form, text, result in (("text", "5 €\n", "5 €\n"), ("json", "", None)):
        bench.begin("call", **{"as": form})
        request = await bench.request()
        await bench.respond(request, ver=1, now=0, dat=b64encode(text.encode()).decode(), shm="text/plain")
        assert await bench.outcome() == {"result": result}


async def concurrent_calls_get_their_own_results(bench):
    if not bench.language.concurrent:
        pytest.skip("this library makes one call at a time")
    values = list(range(100))
    bench.begin("calls", values=values)
    requests = [await bench.request() for _ in values]
    for request in reversed(requests):
        await bench.respond(request, json=-request["json"])
    assert await bench.outcome() == {"results": [-value for value in values]}


async def call_times_out(bench):
    for timeout_s in TIMEOUTS_S:
        arrival = bench.porto.redis.brpop(f"msgbus.silent{timeout_s}", timeout_s)
        call = bench.ask("call", command=f"silent{timeout_s}", json=1, timeout=timeout_s)
        popped, outcome = await asyncio.gather(arrival, call)
        if popped:
            break
    assert failure(outcome) in TIMED_OUT
    request = json.loads(popped[1])
    assert outcome["error"]["uid"] == request["ref"]
    assert request["ref"] in outcome["error"]["message"]
    await bench.respond(request, json="late")
    await bench.round_trip()


async def cancellation_removes_the_request(bench):
    trigger = bench.new_path()
    bench.begin("call", json=1, cancel_when=str(trigger))
    await until(lambda: bench.porto.redis.llen("msgbus.manual"))
    trigger.touch()
    assert failure(await bench.outcome()) == (499, True)
    await until(lambda: bench.porto.redis.llen("msgbus.manual"), equals=0)
    await bench.round_trip()


async def offline_site_fails_fast(bench):
    outcome = await bench.ask("call", site="faro", json=1, fail_fast=True)
    assert failure(outcome)[1] is False
    assert "offline" in outcome["error"]["message"]


async def list_has_one_outcome_per_site(bench):
    bench.begin("many", sites=["nowhere", "porto"], json=1)
    await bench.respond(await bench.request(), json=2)
    assert by_site(await bench.outcome()) == {"nowhere": (103, False), "porto": 2}


async def group_has_one_outcome_per_member(bench):
    for timeout_s in TIMEOUTS_S:
        bench.begin("many", sites="@shops", command=f"group{timeout_s}", json=1, timeout=timeout_s)
        if popped := await bench.porto.redis.brpop(f"msgbus.group{timeout_s}", timeout_s):
            await bench.respond(json.loads(popped[1]), json=2)
        outcome = await bench.outcome()
        if "outcomes" in outcome and by_site(outcome).get("porto") == 2:
            break
    sites = by_site(outcome)
    assert sites.pop("faro") in {*TIMED_OUT, (106, False)}  # nothing can be sealed for a site that has never run
    assert sites == {"porto": 2}
    assert failure(await bench.ask("many", sites="@nobody", json=1))[0] == 103


async def send_returns_the_receipt(bench):
    receipt = await bench.ask(
        "send", json=[1], keep=7200, key="order-1", ordering_key="customer-1", traceparent=TRACEPARENT
    )
    request = await bench.request()
    assert receipt == {"uid": request["ref"]}
    assert (request["json"], request["key"], request["one_way"]) == ([1], "order-1", True)
    assert request["traceparent"] == TRACEPARENT
    pushed = b"".join(bench.lisbon.line.sent.values())
    assert b'"keep":7200' in pushed
    assert min(map(len, re.findall(rb'"ref":"([\w-]+)"', pushed))) >= 16, "`where 12` would find a counter"
    assert b'"ordering_key":"customer-1"' in pushed
    await bench.respond(request)
    assert "uid" in await bench.ask("send", site="faro", json="for an offline site")


async def repeated_key_is_delivered_once(bench):
    for key in ("first", "first", "second"):
        assert "uid" in await bench.ask("send", json=key, key=key)
    for key in ("first", "second"):
        request = await bench.request()
        assert request["json"] == key
        await bench.respond(request)


def time_in(seconds):
    """Return a time with a fraction of a second, in a zone that is neither UTC nor likely to be this machine's."""
    now = datetime.now(timezone(-timedelta(hours=9, minutes=30)))
    return now.replace(microsecond=750_000) + timedelta(seconds=seconds)


async def scheduled_message_waits_for_its_time(bench):
    """One with a past time runs at once, and overtakes one that is due in an hour."""
    times = {"later": time_in(3600), "past": time_in(-60), "soon": time_in(2)}
    for name, time in times.items():
        assert "uid" in await bench.ask("send", json=name, keep=7200, not_before=time.isoformat())
    for name in ("past", "soon"):
        request = await bench.request()
        assert request["json"] == name
        assert datetime.now(UTC) >= times[name]
        await bench.respond(request)
    assert 0 <= request["not_before"] - times["soon"].timestamp() < 1
    await bench.round_trip()


async def time_beyond_keep_is_rejected(bench):
    outcome = await bench.ask("send", json=1, keep=3600, not_before=time_in(7200).isoformat())
    assert failure(outcome) == (400, False)
    assert "keep" in outcome["error"]["message"]


async def unknown_site_has_not_run(bench):
    for op in ("call", "send"):
        assert failure(await bench.ask(op, site="nowhere", json=1)) == (103, False)


async def missing_worker_has_not_run(bench):
    assert failure(await bench.ask("call", command="missing", json=1, need_worker=True)) == (404, False)


async def error_of_a_service_may_have_run(bench):
    """Also if it looks like an error of the gateway or the relay."""
    bench.begin("call", json=1)
    await bench.respond(await bench.request(), err={"code": 103, "message": "destination offline"})
    outcome = await bench.outcome()
    assert failure(outcome) == (103, True)
    assert "destination offline" in outcome["error"]["message"]
    for code, message in NOT_RUN:
        bench.begin("call", json=1)
        await bench.respond(await bench.request(), err={"code": code, "message": message})
        assert failure(await bench.outcome()) == (code, True)
