"""`status` and `doctor` call a site healthy only while nothing is stuck, on a real Valkey."""

import json

import pytest
from redis import Redis as BlockingRedis

from rmb_peer.cli import main
from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.durable import keys as durable_keys
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.queue import lua_source
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.inspection.health import LISTED_MAX, stuck_queues
from rmb_peer.inspection.store_reader import Queue
from rmb_peer.queues import keys
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.processes import run_here

HOUR_S = 3600


@pytest.fixture
def gateway(redis_url, redis):
    """The connection of a gateway whose published state stays fresh."""
    with BlockingRedis.from_url(redis_url, client_name=f"{keys.GATEWAY_CLIENT_PREFIX}test") as client:
        publish(client)
        yield client


def publish(client, connected=True):
    relays = [{"url": "ws://relay", "connected": connected}]
    client.set(keys.STATUS_LIVE, json.dumps({"at_s": client.time()[0], "every_s": HOUR_S, "relays": relays}))


def durable(client, at_s):
    add = lua_source("queue.lua") + "durable_add(ARGV[1], ARGV[2], ARGV[3])"
    client.eval(add, 0, str(MessageId("u", "7/0", 1, 1, at_s)), "x", at_s + 2 * HOUR_S)
    client.hset(f"{durable_keys.STATE_PREFIX}7/0", mapping={"key": "log", "error": "it is offline\x1b[2J"})


def request(client, at_s):
    client.lpush("msgbus.audit", json.dumps({"now": at_s}))


def outbox(client, at_s):
    client.xadd(keys.OUTBOX, {"q": "{}"}, f"{at_s * 1000}-0")


def doctor(url):
    return {one.what: one for one in examine_store(GatewayConfig(redis=url)) if one.result != "ok"}


@pytest.mark.parametrize(
    ("add", "what", "text"),
    [
        (durable, "durable messages", "for twin 7: 1 waiting"),
        (request, "service", "Requests for 'audit': 1 waiting"),
        (outbox, "outbox", "no relay has acknowledged: 1 waiting"),
    ],
)
@pytest.mark.parametrize("age_s", [30, -HOUR_S])
async def test_a_message_that_has_waited_30_s_is_a_problem(redis_url, gateway, add, what, text, age_s):
    add(gateway, gateway.time()[0] - age_s)
    is_stuck = age_s > 0
    checked = await run_here(main, "status", "--check", "-r", redis_url)
    assert (checked.code, text.encode() in checked.out, b"\x1b" in checked.out) == (6 * is_stuck, is_stuck, False)
    plain = await run_here(main, "status", "--json", "-r", redis_url)
    shown = json.loads(plain.out)
    assert (plain.code, shown["healthy"]) == (0, not is_stuck)  # scripts restart the gateway on any other code
    assert [one["what"] for one in shown["problems"]] == [what] * is_stuck
    assert (what in doctor(redis_url)) == is_stuck


def test_doctor_reports_that_the_running_gateway_has_no_relay(redis_url, gateway):
    publish(gateway, connected=False)
    assert doctor(redis_url)["gateway's relay"].result == "wrong"


def test_many_old_queues_are_summed_up():
    problems = stuck_queues(Queue(f"msgbus.c{age_s}", "service", 1, age_s) for age_s in range(100, 200))
    assert (len(problems), "'c199'" in problems[0].cause) == (LISTED_MAX + 1, True)
    assert f"{100 - LISTED_MAX} more queues" in problems[-1].cause
