"""`rmb-peer send` and `client.send` against a real Valkey and a gateway by script: what the sender is told."""

import asyncio
import json
import re
import signal
import sys
from datetime import UTC, date, datetime, timedelta, timezone
from typing import Any

import pytest
from redis.asyncio import Redis

from rmb_peer.cli import main
from rmb_peer.commands import send
from rmb_peer.queues import keys
from rmb_peer.queues.codec.durable_fields import STAGES
from rmb_peer.sdk import Call, Client, DirectClient, NoAnswer, Receipt, SyncClient
from rmb_peer.sdk.client import _LoopClient
from rmb_peer.sdk.durable import DurableMessage
from rmb_peer.sdk.pushing import push
from tests.support.gateway_script import Script, response, scripted_gateway
from tests.support.ports import CLOSED
from tests.support.processes import Ended, background, run_here, start_peer
from tests.support.programs import new_secret
from tests.support.schemas import faults
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage


def _receipts(*stages: str, then: tuple[dict[str, Any], ...] = ()) -> Script:
    entries = (*({"receipt": stage} for stage in stages), *then)
    return lambda request: [response(request, dat="", uid="u-1", **fields) for fields in entries]


async def _send(url: str, *arguments: str) -> Ended:
    return await run_here(main, "send", "lisbon", "order.new", "{}", *arguments, "-r", url)


async def test_the_request_is_one_that_rmb_rs_rejects(redis_url: str, redis: Redis) -> None:
    async with scripted_gateway(redis, _receipts("accepted")) as seen:
        ended = await _send(redis_url, "--keep", "2d", "--key", "order-17")
    assert (ended.code, ended.out, ended.err) == (0, b"u-1\n", "")
    (request,) = seen
    assert faults("local_request", request) == []
    wanted = {"dst": ["lisbon"], "exp": 0, "keep": 172_800, "key": "order-17", "one_way": True, "receipt": "accepted"}
    assert {name: request[name] for name in wanted} == wanted
    assert await redis.keys("*") == []


async def test_with_rmb_rs_the_message_is_reported_as_not_sent(redis_url: str, redis: Redis) -> None:
    error = {"code": 102, "message": "request has expired: `exp` is 0; give the lifetime in seconds"}
    async with scripted_gateway(redis, lambda request: [response(request, source="", err=error)]):
        ended = await _send(redis_url)
    assert (ended.code, ended.out) == (1, b"")
    assert "was not sent: the gateway on this Redis does not support durable messages" in ended.err


async def test_a_time_is_sent_in_utc_and_shown_as_given(redis_url: str, redis: Redis) -> None:
    async with scripted_gateway(redis, _receipts("accepted")) as seen:
        ended = await _send(redis_url, "--at", "2030-01-02T06:00+01:00")
        as_json = await _send(redis_url, "--at", "2030-01-02 06:00:00.5z", "--json")
    assert (ended.code, ended.out) == (0, b"u-1\n")
    assert "scheduled for 2030-01-02T06:00:00+01:00" in ended.err
    assert json.loads(as_json.out)["not_before"] == "2030-01-02T06:00:00.500000+00:00"
    times = ["2030-01-02T05:00:00+00:00", "2030-01-02T06:00:00.500000+00:00"]
    assert [request["one_way"] for request in seen] == [{"not_before": time} for time in times]


def test_the_time_in_the_help_is_within_the_default_keep() -> None:
    times = re.findall(r"\d{4}-\d\d-\d\dT\S+", send.build_parser().format_help())
    assert times
    assert all(datetime.fromisoformat(time) < datetime.now(UTC) + timedelta(days=7) for time in times)


@pytest.mark.parametrize(
    ("flags", "is_duplicate", "ending"),
    [
        ("", False, "only if its key is new: an earlier message keeps its time, unless you supersede it"),
        ("--wait delivered", False, "scheduled for 2030-01-02T06:00:00+00:00"),
        ("--supersede", False, "scheduled for 2030-01-02T06:00:00+00:00"),
        ("--supersede --wait delivered", True, "so this one was not delivered again"),
        ("--wait delivered", True, "that message keeps its time; to change the time, add --supersede"),
        ("--replace", False, "unless a worker has had the message that it replaces"),
        ("--replace --wait delivered", False, "scheduled for 2030-01-02T06:00:00+00:00"),
    ],
)
async def test_a_time_is_claimed_only_if_it_is_set(redis_url, redis, flags, is_duplicate, ending) -> None:
    script = _receipts("accepted", then=({"receipt": "delivered", "duplicate": is_duplicate},))
    async with scripted_gateway(redis, script) as seen:
        ended = await _send(redis_url, "--key", "k", "--at", "2030-01-02T06:00Z", *flags.split())
    assert ended.err.strip().endswith(ending)
    assert seen[0]["one_way"].get("replace", False) == ("--replace" in flags)
    assert seen[0]["one_way"].get("supersede", False) == ("--supersede" in flags)
    assert faults("local_request", seen[0]) == []


async def test_a_delay_counts_from_now(redis_url: str, redis: Redis) -> None:
    began = datetime.now(UTC)
    async with scripted_gateway(redis, _receipts("accepted")) as seen:
        assert (await _send(redis_url, "--delay", "90min")).code == 0
    time = datetime.fromisoformat(seen[0]["one_way"]["not_before"])
    assert began <= time - timedelta(minutes=90) <= datetime.now(UTC)


async def test_a_superseding_delay_beyond_30_days_reaches_the_gateway(redis_url: str, redis: Redis) -> None:
    """The gateway cancels the earlier version before it rejects this one, as it does for `--at`."""
    began = datetime.now(UTC)
    error = {"code": 400, "message": "choose a time within 30 days"}
    async with scripted_gateway(redis, lambda request: [response(request, source="", err=error)]) as seen:
        ended = await _send(redis_url, "--delay", "45d", "--key", "k", "--supersede")
    assert ended.code == 1
    assert error["message"] in ended.err
    assert seen[0]["one_way"]["supersede"]
    assert datetime.fromisoformat(seen[0]["one_way"]["not_before"]) >= began + timedelta(days=45)


def test_a_timeout_names_the_time_of_a_scheduled_message() -> None:
    time = datetime(2030, 1, 2, 6, tzinfo=UTC)
    message = DurableMessage(Call("lisbon", "order.new"), keep_s=60, key=None, wait="finished", not_before=time)
    message.receipt = Receipt("u-1", "delivered")
    assert "site has stored the message, which is scheduled for 2030-01-02T06:00:00+00:00" in str(message.overdue(1))


@pytest.mark.parametrize(
    ("flags", "advice"),
    [
        ("--at 2030-01-02T06:00", "has no zone: add Z for UTC, or write 2030-01-02T06:00:00"),
        ("--at 06:00", f"such as {send._EXAMPLE_TIME}"),
        ("--at 0001-01-01T00:00+05:00", f"such as {send._EXAMPLE_TIME}"),
        ("--delay soon", "such as 90s"),
        ("--delay 45d --key k", "argument --delay"),
        ("--delay 1e30 --key k --supersede", "after the year 9999"),
        ("--delay 1h --at 2030-01-02T06:00Z", "not allowed with"),
    ],
)
async def test_an_unusable_time_is_explained(flags: str, advice: str) -> None:
    ended = await _send(f"redis://127.0.0.1:{CLOSED}", *flags.split())
    assert ended.code == 2
    assert advice in ended.err


@pytest.mark.parametrize(
    "time", [datetime(2030, 1, 2), date(2030, 1, 2), 0, "2030-01-02T06:00Z", datetime.min.replace(tzinfo=timezone.max)]
)
def test_the_sdk_rejects_what_is_no_time_with_a_zone(time: Any) -> None:
    with SyncClient(f"redis://127.0.0.1:{CLOSED}") as client, pytest.raises(ValueError, match="not_before"):
        client.send("lisbon", "order.new", not_before=time)


async def test_a_plain_response_is_not_taken_for_a_receipt(redis_url: str, redis: Redis) -> None:
    async with scripted_gateway(redis, lambda request: [response(request)]):
        ended = await _send(redis_url)
    assert ended.code == 1
    assert "has sent this one as a plain request" in ended.err


async def test_without_a_gateway_the_message_is_withdrawn(redis_url: str, redis: Redis) -> None:
    ended = await _send(redis_url, "--timeout", "0.05")
    assert (ended.code, ended.out) == (3, b"")
    assert "it was not sent" in ended.err
    assert await redis.keys("*") == []


async def test_without_redis_the_message_is_reported_as_not_sent() -> None:
    ended = await _send(f"redis://127.0.0.1:{CLOSED}")
    assert ended.code == 1
    assert "The message was not sent" in ended.err


async def test_a_message_that_was_taken_without_a_receipt_is_reported_as_uncertain(
    redis_url: str, redis: Redis
) -> None:
    async with scripted_gateway(redis, lambda _: []) as seen, Client(redis_url) as client:
        with pytest.raises(NoAnswer) as raised:
            await client.send(7, "x", timeout_s=0.3)
    assert ("may or may not be delivered" if seen else "it was not sent") in str(raised.value)
    assert raised.value.uid is None


async def test_a_sender_that_leaves_without_a_receipt_tells_the_gateway(redis_url: str, redis: Redis) -> None:
    async with Client(redis_url) as client:
        sending = asyncio.create_task(client.send(7, "x"))
        _, request = await redis.brpop([keys.LOCAL_REQUESTS])
        sending.cancel()
        await asyncio.wait([sending])
    assert await redis.get(json.loads(request)["ret"]) == keys.CALLER_GONE.encode()


async def test_a_timeout_after_acceptance_says_that_delivery_continues(
    redis_url: str, redis: Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    dispatch, arrived = _LoopClient._dispatch, asyncio.Event()

    def dispatch_and_tell(client: _LoopClient, raw: bytes) -> None:
        dispatch(client, raw)
        arrived.set()

    async def push_and_get_the_receipt(*arguments: Any, **options: Any) -> None:
        await push(*arguments, **options)
        await arrived.wait()

    monkeypatch.setattr(_LoopClient, "_dispatch", dispatch_and_tell)
    monkeypatch.setattr("rmb_peer.sdk.client.push", push_and_get_the_receipt)  # the receipt must beat the timeout
    async with scripted_gateway(redis, _receipts("accepted")):
        ended = await _send(redis_url, "--wait", "delivered", "--timeout", "0.05", "--json")
    assert ended.code == 3
    error = {"code": 408, "message": "not delivered within 0.05 s"}
    assert json.loads(ended.out) == {"uid": "u-1", "stage": "accepted", "duplicate": False, "err": error}
    assert "keeps trying to deliver it; see `rmb-peer where u-1`" in ended.err


async def test_a_failure_after_acceptance_is_shown_as_text(redis_url: str, redis: Redis) -> None:
    async with scripted_gateway(redis, _receipts("accepted", then=({"err": {"code": 403, "message": "no\x1b[2J"}},))):
        ended = await _send(redis_url, "--wait", "finished")
    assert (ended.code, ended.out) == (1, b"u-1\n")
    assert "(code 403)" in ended.err
    assert "\x1b" not in ended.err


async def test_the_blocking_client_waits_for_the_stage_and_reports_a_duplicate(redis_url: str, redis: Redis) -> None:
    script = _receipts("accepted", then=tuple({"receipt": stage, "duplicate": True} for stage in STAGES[1:]))

    def send() -> Receipt:
        with SyncClient(redis_url) as client:
            return client.send(7, "x", key="k", wait="finished")

    async with scripted_gateway(redis, script):
        assert await asyncio.to_thread(send) == Receipt("u-1", "finished", duplicate=True)


async def test_concurrent_messages_are_pushed_in_the_order_of_their_calls(redis_url: str, redis: Redis) -> None:
    async with scripted_gateway(redis, _receipts("accepted")) as seen, Client(redis_url) as client:
        await asyncio.gather(*(client.send(7, "x", tag=str(number)) for number in range(50)))
    assert [request["tag"] for request in seen] == list(map(str, range(50)))


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
async def test_a_signal_withdraws_a_message_that_no_gateway_took(redis_url: str, redis: Redis, number: int) -> None:
    async with background(await start_peer("send", "7", "x", "-r", redis_url)) as process:
        assert await redis.blmove(keys.LOCAL_REQUESTS, keys.LOCAL_REQUESTS, 60)
        process.send_signal(number)
        _, said = await process.communicate()
    assert process.returncode in (128 + number, -number)
    assert b"interrupted: no gateway took the message, so it was not sent" in said
    assert await redis.keys("*") == []


SIGNAL_WITH_THE_REPLY = """
import re
import signal, sys
from rmb_peer.cli import main
from rmb_peer.store.connection import StoreConnection

def interrupted(self, data, receive=StoreConnection.data_received):
    if data == b":1\\r\\n":
        StoreConnection.data_received = receive
        signal.raise_signal(int(sys.argv[1]))
    receive(self, data)

StoreConnection.data_received = interrupted
sys.exit(main(sys.argv[2:]))
"""


@pytest.mark.ci_rows("15")
@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
async def test_a_signal_does_not_lose_the_reply_that_is_being_read(redis_url: str, redis: Redis, number: int) -> None:
    command = (sys.executable, "-c", SIGNAL_WITH_THE_REPLY, str(int(number)), "send", "7", "x", "-r", redis_url)
    async with background(await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)) as process:
        _, said = await process.communicate()
    assert b"interrupted: no gateway took the message, so it was not sent" in said
    assert await redis.keys("*") == []


@pytest.mark.parametrize(
    "arguments",
    [("7,8", "x"), ("7", "x", "--keep", "31d"), ("7", "x", "--key", ""), ("7", "x", "--key", "\udcff"),
     ("7", "x", "--wait", "soon"), ("7", "x", "@no/such/file")],
)  # fmt: skip
async def test_wrong_usage_sends_nothing(redis_url: str, redis: Redis, arguments: tuple[str, ...]) -> None:
    assert (await run_here(main, "send", *arguments, "-r", redis_url)).code == 2
    assert await redis.keys("*") == []


async def test_a_direct_client_says_that_it_needs_a_gateway() -> None:
    with pytest.raises(ValueError, match="needs a gateway"):
        await DirectClient(new_secret(), [f"ws://127.0.0.1:{CLOSED}"]).send(7, "x")
