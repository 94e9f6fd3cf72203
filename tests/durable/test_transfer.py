"""The sender and the receiver of durable messages, on a real Redis."""

import asyncio
import time

import pytest

from rmb_peer.durable import keys, wire
from rmb_peer.durable.backlog import find_ids, find_message, read_backlog
from rmb_peer.durable.base import NO_PUSH, STRAY, MessageId, Push
from rmb_peer.durable.queues import Selection
from rmb_peer.durable.receiving.signers import Signers
from rmb_peer.durable.sending.transfer import BATCH_BYTES, LOSSES_MAX, PROBE, batch_of
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.errors import InvalidPayloadData, MessageTooLarge, RefusedByRelay
from rmb_peer.protocol.pb.durable_pb2 import Ack, Batch, Message, Record
from rmb_peer.queues.base import Delivery
from rmb_peer.queues.keys import KEY_USES_PREFIX, KEYS_PREFIX, SERVICE_LIST_S
from tests.support.durable_pair import OFFLINE, SOURCE, TWIN, durable_pair


@pytest.fixture
async def pair(store_of_worker):
    async with durable_pair(store_of_worker) as made:
        yield made


def call_of(pair):
    return lambda *words: pair.store.call(words)


def always(result):
    async def route(command, payload):
        return result

    return route


async def waits_because(pair, text):
    async def is_shown():
        return any(text in (one.error or "") for one in await read_backlog(call_of(pair)))

    await pair.until(is_shown)


async def receive(pair, *messages, series=1, first=1, **options):
    batch = Batch(version=wire.VERSION, series=series)
    for number, fields in enumerate(messages, first):
        batch.messages.add(**{"uid": str(number), "command": "work", "number": number, "keep_s": 60} | fields)
    return Ack.FromString(await pair.receiver.receive(SOURCE, batch.SerializeToString(), True, **options))


async def test_an_offline_destination_gets_only_probes_and_then_everything(pair):
    pair.route = always(OFFLINE)
    await pair.add("a", "b b")
    await pair.start_sender()
    await pair.until(lambda: pair.counts["renewed"])
    assert set(pair.requests) <= {(wire.COMMAND, PROBE), ("rmb.version", b"")}
    (backlog,) = await read_backlog(call_of(pair))
    assert (backlog.destination, backlog.messages, backlog.error) == (TWIN, 2, "destination offline")
    (found,) = await find_message(call_of(pair), "b b")
    assert (found.ahead, found.sent, await find_message(call_of(pair), "b")) == (1, False, [])
    pair.route = pair.deliver
    await pair.drained()
    assert (await pair.delivered(), await read_backlog(call_of(pair))) == (["a", "b"], [])


async def test_a_window_of_batches_is_sent_without_waiting(pair):
    released, in_flight = asyncio.Event(), []

    async def route(command, payload):
        if command == wire.COMMAND and payload != PROBE:
            in_flight.extend(Batch.FromString(payload).messages[:1])
            await released.wait()
        return await pair.deliver(command, payload)

    pair.route, pair.batch_bytes = route, 1
    await pair.add(*range(20))
    await pair.start_sender()
    await pair.until(lambda: len(in_flight) >= wire.WINDOW_BATCHES_MAX)
    await pair.until(lambda: Batch.FromString(pair.requests[-1][1]).in_order)
    assert len(in_flight) == wire.WINDOW_BATCHES_MAX
    released.set()
    await pair.drained()
    assert await pair.delivered() == list(map(str, range(20)))


async def test_queues_of_a_name_and_of_its_twin_do_not_hide_each_other(pair):
    await pair.add("by-name", to="lisbon")
    await pair.add("by-id")
    await pair.start_sender()
    await pair.drained()
    assert (sorted(await pair.delivered()), pair.reported["by-name"].twin) == (["by-id", "by-name"], TWIN)


async def test_expiry_and_withdrawal_say_whether_a_message_may_have_arrived(pair):
    async def loses_acknowledgements(command, payload):
        response = await pair.deliver(command, payload)
        if command == wire.COMMAND and Batch.FromString(payload).messages:
            pair.route = always(OFFLINE)
            return None
        return response

    pair.route = loses_acknowledgements
    await pair.add("sent", "sent-cancelled")
    await pair.start_sender()
    await waits_because(pair, "offline")
    await pair.add("unsent", "unsent-cancelled", "stays")
    for uid in ("sent", "unsent"):
        await pair.sender.fail(await find_ids(call_of(pair), f"{uid}-cancelled"), 499, "cancelled")
        await pair.redis.zadd(keys.DEADLINES, {str((await find_ids(call_of(pair), uid))[0]): 1})
    await pair.until(lambda: len(pair.reported) == 4)
    pair.route = pair.deliver
    await pair.drained()
    words = {"sent": "102?", "unsent": "102", "sent-cancelled": "499?", "unsent-cancelled": "499", "stays": "delivered"}
    assert dict(await pair.outcomes()) == words
    assert pair.reported["sent"].error[1].endswith("so it may have been delivered")
    assert pair.reported["unsent"].error[1].endswith("(destination offline); it was not delivered")
    assert await pair.delivered() == ["sent", "sent-cancelled", "stays"]


async def test_a_cancellation_that_a_crash_interrupted_is_not_reported_as_expiry(pair):
    await pair.add("cancelled", "stays")
    await pair.queue.stop(await find_ids(call_of(pair), "cancelled"), keys.WITHDRAWN_SCORE)
    await pair.start_sender()
    await pair.drained()
    assert dict(await pair.outcomes()) == {"cancelled": "499", "stays": "delivered"}


async def test_a_full_list_holds_back_later_messages_until_its_service_reads(pair):
    pair.start_receiver(share_percent=1)
    await pair.add(*range(150))
    await pair.add("later", command="other")
    await pair.start_sender()
    await waits_because(pair, "takes no requests for 'work'")
    assert (len(await pair.delivered()), await pair.delivered("other")) == (80, [])

    async def is_known_unsent():
        return not (await find_message(call_of(pair), "later"))[0].sent

    await pair.until(is_known_unsent)
    await pair.redis.delete("msgbus.work")
    await pair.drained()
    assert (await pair.delivered(), await pair.delivered("other")) == (list(map(str, range(80, 150))), ["later"])
    assert SERVICE_LIST_S - 3600 < await pair.redis.ttl("msgbus.other") <= SERVICE_LIST_S


@pytest.mark.parametrize(
    ("response", "sign"),
    [
        (ErrorAnswer(404, "unknown command"), "error 404: unknown command"),
        (ErrorAnswer(255, "function is not found"), "error 255"),
        (PROBE, "not an acknowledgement"),
        (None, "responds to rmb.version"),
    ],
)
async def test_messages_to_another_implementation_fail_clearly(pair, response, sign):
    async def route(command, payload):
        return response if command == wire.COMMAND else b'"1.3.1"'

    pair.route = route
    await pair.add("a", "b")
    await pair.start_sender()
    await pair.drained()
    assert await pair.outcomes() == [("a", "501"), ("b", "501")]
    assert sign in pair.reported["a"].error[1]


async def test_requests_wait_until_an_outdated_receiver_is_upgraded_but_reports_do_not(pair):
    async def as_0_10(command, payload):
        ack = Ack.FromString(await pair.deliver(command, payload))
        ack.ClearField("resend")
        return ack.SerializeToString()

    async def has_no_report():
        return not await pair.queue.length(f"{TWIN}/reports")

    pair.route = as_0_10
    await pair.add("a")
    await pair.add("report", to=f"{TWIN}/reports", kind=Message.FINISHED)
    await pair.start_sender()
    await waits_because(pair, "outdated release: upgrade to 0.11.0")
    await pair.until(has_no_report)
    assert "a" not in await pair.delivered()
    pair.route = pair.deliver
    await pair.drained()
    assert "a" in await pair.delivered()


async def test_an_interrupted_failure_for_lack_of_support_is_not_reported_as_expiry(pair):
    conclude, reached = pair.conclude, asyncio.Event()

    async def hangs(outcomes):
        reached.set()
        await asyncio.Future()

    pair.route, pair.conclude = always(ErrorAnswer(404, "unknown command")), hangs
    await pair.add("a")
    await pair.start_sender()
    await reached.wait()
    await pair.stop_sender()
    assert await pair.queue.expired(time.time()) == []
    pair.conclude = conclude
    await pair.start_sender()
    await pair.drained()
    assert await pair.outcomes() == [("a", "501")]


@pytest.mark.parametrize(
    "error",
    [
        ErrorAnswer(102, "clock"),
        ErrorAnswer(106, "key"),
        ErrorAnswer(404, "", from_relay=True),
        ErrorAnswer(413, "a relay has padded the probe"),
    ],
)
async def test_a_wrong_clock_a_changed_key_or_a_relay_fail_no_message(pair, error):
    pair.route = always(error)
    await pair.add("a")
    await pair.start_sender()
    await pair.until(lambda: len(pair.requests) > 5)
    pair.route = pair.deliver
    await pair.drained()
    assert await pair.outcomes() == [("a", "delivered")]


async def test_only_the_message_that_a_relay_does_not_carry_fails(pair):
    async def route(command, payload):
        return MessageTooLarge("too large") if len(payload) > 1000 else await pair.deliver(command, payload)

    pair.route = route
    await pair.add("a", "b", payload=bytes(600))
    await pair.add("large", payload=bytes(2_000_000))
    await pair.add("c")
    await pair.start_sender()
    await pair.drained()
    assert await pair.outcomes() == [("a", "delivered"), ("b", "delivered"), ("large", "413"), ("c", "delivered")]


@pytest.mark.parametrize("error", [ErrorAnswer(413, "too large", from_relay=True), RefusedByRelay(413, "too large")])
async def test_a_relay_cannot_make_the_sender_deny_a_delivery(pair, error):
    async def route(command, payload):
        response = await pair.deliver(command, payload)
        return error if len(payload) > 1000 else response

    pair.route = route
    await pair.add("a", payload=bytes(2000))
    await pair.start_sender()
    await pair.drained()
    assert (await pair.delivered(), await pair.outcomes()) == (["a"], [("a", "413?")])
    assert pair.reported["a"].error[1].endswith("may have been delivered")


async def test_a_full_list_does_not_disprove_a_batch_that_a_relay_has_rejected(pair):
    async def route(command, payload):
        count = len(Batch.FromString(payload).messages)
        if count > 1:
            return RefusedByRelay(413, "too large")
        if count:
            pair.route = always(OFFLINE)
        return Ack(magic=wire.MAGIC, stop=Ack.FULL if count else Ack.NONE, resend={}).SerializeToString()

    async def note(destination, field, value):
        await real_note(destination, field, value)
        if field == "sent":
            marks.append(int(value))

    await pair.add("a", "b")
    pair.route, marks = route, []
    await pair.start_sender()
    real_note, pair.queue.note = pair.queue.note, note
    await pair.until(lambda: marks)
    assert marks[0] == 2


async def test_a_damaged_record_fails_alone(pair):
    await pair.add("a", "b", "c")
    await pair.redis.set(keys.MESSAGE_PREFIX + str((await find_ids(call_of(pair), "b"))[0]), b"\xff")
    await pair.start_sender()
    await pair.drained()
    assert (await pair.delivered(), dict(await pair.outcomes())["b"]) == (["a", "c"], "500")
    assert await pair.redis.hget(keys.TOTALS, "bytes") == b"0"


async def test_each_command_is_checked_and_a_repeated_batch_gets_the_same_results(pair):
    await pair.redis.set("msgbus.string", "")
    commands = ["work", "secret", "system.local", "rmb.version", "string"]
    messages = [*({"command": one} for one in commands), {"uid": ""}, {"kind": 9}, {"key": b"k"}, {"key": b"k"}]
    for _ in range(2):
        assert (await receive(pair, *messages)).results == [0, 403, 403, 404, 500, 400, 400, 0, 1]
    assert await pair.delivered() == ["1", "8"]


async def test_a_request_that_arrives_after_its_cancellation_is_rejected(pair):
    pair.receiver.is_cancelled = lambda _twin, uid: uid == "late"
    assert (await receive(pair, {"uid": "late"}, {"uid": "wanted"})).results == [499, 0]


async def test_a_denied_sender_leaves_nothing_behind(pair):
    assert (await receive(pair, {"command": "secret"})).results == [403]
    assert await pair.redis.keys() == []


async def test_reports_that_nothing_awaits_leave_nothing_behind(pair):
    async def pushes(source, messages, sealed):
        return [STRAY for _ in messages]

    pair.pushes = pushes
    assert (await receive(pair, {"kind": Message.RESPONSE}, {"command": "secret"})).results == [0, 403]
    assert await pair.redis.keys() == []


async def test_an_oversized_key_is_rejected(pair):
    assert (await receive(pair, {"key": bytes(257)}, {"key": bytes(256)})).results == [400, 0]


@pytest.mark.parametrize(("size_bytes", "stored"), [(1, 80), (100_000, 82)], ids=["entries", "bytes"])
async def test_a_backlog_leaves_quota_for_plain_requests(pair, size_bytes, stored):
    pair.start_receiver(share_percent=1)
    ack = await receive(
        pair, *({"command": "work" if size_bytes == 1 else f"c{n}", "payload": bytes(size_bytes)} for n in range(150))
    )
    assert (ack.stop, len(ack.results)) == (Ack.FULL, stored)
    plain = Delivery("msgbus.work", bytes(2 * size_bytes), (), 60, None, SOURCE)
    assert await pair.lists.admit([plain], pair.store) == [60]


async def test_an_idle_sender_reads_redis_only_to_rescan(pair):
    calls, call = [], pair.store.call
    pair.store.call = lambda command: calls.append(command[0]) or call(command)
    await pair.start_sender()
    await pair.until(lambda: calls.count("SMEMBERS") == 2)
    assert calls.count("ZRANGE") <= 4


async def test_what_the_receiver_remembers_of_a_sender_is_bounded(pair):
    pair.start_receiver(series=3, results=4, keys=5)
    for series in range(10):
        await receive(pair, {"key": b"%d" % series, "keep_s": 100_000 + series}, {"command": "secret"}, series=series)
    assert set(await pair.redis.hkeys(f"{keys.POSITIONS_PREFIX}{SOURCE}")) == {b"tick", b"7", b"8", b"9"}
    assert await pair.redis.zcard(f"{keys.RESULTS_PREFIX}{SOURCE}") == 4
    assert pair.counts["durable key evicted"] == 5
    assert (await receive(pair, {"key": b"5"}, {"key": b"4"}, series=10)).results == [1, 0]


async def test_keys_expire_only_with_a_batch_and_also_those_of_a_silent_sender(pair):
    pair.start_receiver()
    silent = [f"{prefix}999" for prefix in (KEYS_PREFIX, KEY_USES_PREFIX)]
    await pair.redis.zadd(keys.SENDERS, {"999": 1})
    await pair.redis.zadd(silent[0], {"expired": 1, "valid": 2**40})
    await pair.redis.hset(silent[1], mapping={"expired": "", "valid": ""})
    for number in (1, 2):
        await receive(pair, {"key": b"%d" % number}, first=number, signers=Signers(b"o" * 12, b"o" * 12))
    assert [await pair.redis.ttl(f"{prefix}{SOURCE}") for prefix in (KEYS_PREFIX, KEY_USES_PREFIX)] == [
        -1,
        -1,
    ]
    assert await pair.redis.zrange(silent[0], 0, -1) == await pair.redis.hkeys(silent[1]) == [b"valid"]


async def test_the_signers_of_keys_are_forgotten_with_them_and_older_keys_have_none(pair):
    thief, owner = (Signers(name * 12, name * 12) for name in (b"t", b"o"))
    pair.start_receiver(keys=2)
    await receive(pair, {"key": b"older release", "keep_s": 200_000})
    await receive(pair, {"key": b"evicted"}, {"key": b"k", "keep_s": 100_000}, first=2, signers=thief)
    assert await pair.redis.hkeys(f"{KEY_USES_PREFIX}{SOURCE}") == [wire.key_digest(b"k")]
    messages = ({"key": key, "command": "other"} for key in (b"older release", b"k"))
    assert (await receive(pair, *messages, first=4, signers=owner)).results == [1, 0]


async def test_commands_run_once_with_their_push_and_reports_advance_the_position(pair):
    async def pushes(source, messages, sealed):
        return [NO_PUSH if one.kind else Push("msgbus.work", b"entry", 60, [("INCR", "count")]) for one in messages]

    pair.pushes = pushes
    await receive(pair, {"kind": Message.RESPONSE})
    assert await pair.redis.hexists(f"{keys.POSITIONS_PREFIX}{SOURCE}", "1")
    for _ in range(2):
        await receive(pair, {"key": b"k"}, {"key": b"k"}, {}, first=2)
    assert (await pair.redis.get("count"), await pair.redis.llen("msgbus.work")) == (b"2", 2)


@pytest.mark.parametrize(
    "payload",
    [
        b"\xff",
        b"",
        Batch(version=1, messages=[Message(number=2), Message(number=2)]).SerializeToString(),
        Batch(version=1, messages=[Message(number=2**60)]).SerializeToString(),
        Batch(version=1, messages=[Message(number=n) for n in range(1, 258)]).SerializeToString(),
        Batch(version=1, fetch=True, check=["u" * 257]).SerializeToString(),
    ],
    ids=["no protobuf", "no version", "numbers repeat", "huge number", "too many", "long uid"],
)
def test_a_malformed_batch_is_rejected(payload):
    with pytest.raises(InvalidPayloadData):
        wire.parse_batch(payload)


async def test_the_backlog_of_a_stopped_service_leaves_memory_for_other_services(pair):
    pair.start_receiver(share_percent=1)
    large = {"payload": bytes(200_000)}
    assert (await receive(pair, *[large] * 50)).stop == Ack.FULL
    assert (await receive(pair, large | {"command": "other"}, series=2)).results == [0]


@pytest.mark.parametrize("failure", [None, ErrorAnswer(500, "the request could not be handled")], ids=["lost", "error"])
async def test_a_large_message_that_an_older_receiver_never_stores_fails_alone(pair, failure):
    async def route(command, payload):
        return failure if len(payload) > BATCH_BYTES else await pair.deliver(command, payload)

    pair.route = route
    await pair.add("large", payload=bytes(BATCH_BYTES))
    await pair.add("next")
    await pair.start_sender()
    await pair.drained()
    assert await pair.outcomes() == [("large", "413?"), ("next", "delivered")]
    assert sum(len(payload) > BATCH_BYTES for _, payload in pair.requests) == LOSSES_MAX


async def test_a_receiver_that_is_rolled_back_is_waited_for_also_after_a_restart(pair):
    await pair.add("before")
    await pair.start_sender()
    await pair.drained()
    await pair.stop_sender()
    pair.route, pair.requests = always(ErrorAnswer(404, "unknown command")), []
    await pair.add("after")
    await pair.start_sender()
    await waits_because(pair, "no longer supports durable messages")
    await pair.until(lambda: len(pair.requests) > 10)
    pair.route = pair.deliver
    await pair.drained()
    assert await pair.delivered() == ["before", "after"]


async def test_a_key_of_format_1_has_no_command_and_so_stays_a_duplicate(pair):
    signers, first = Signers(b"a" * 12, b"a" * 12), {"key": b"k"}
    await receive(pair, first, signers=signers)
    ((name, use),) = (await pair.redis.hgetall(uses := f"{KEY_USES_PREFIX}{SOURCE}")).items()
    assert (await receive(pair, first | {"command": "other"}, first=2, signers=signers)).results == [409]
    await pair.redis.hset(uses, name, use[:28])
    ack = await receive(pair, first, first | {"command": "other"}, first=3, signers=signers)
    assert ack.results == [wire.KNOWN_KEY, wire.KNOWN_KEY_OTHER_PAYLOAD]


@pytest.mark.slow
@pytest.mark.parametrize(("code", "from_relay"), [(413, True), (500, False)], ids=["relay", "twin"])
async def test_the_text_of_a_remote_error_cannot_inflate_a_dead_letter(pair, code, from_relay):
    error = ErrorAnswer(code, "\x1b" * 100_000, from_relay=from_relay)

    async def route(command, payload):
        return error if len(payload) > BATCH_BYTES else await pair.deliver(command, payload)

    pair.route = route
    await pair.add("a", payload=bytes(BATCH_BYTES))
    await pair.start_sender()
    await pair.drained()
    _, text = pair.reported["a"].error
    assert (len(text) < 500, text.isprintable()) == (True, True)


@pytest.mark.slow
@pytest.mark.parametrize("to", [TWIN, "porto", f"{TWIN}/1"])
@pytest.mark.parametrize(("source", "outcome"), [(SOURCE, "delivered"), (7, "410?")], ids=["same id", "new id"])
async def test_an_unacknowledged_message_arrives_once_whatever_id_its_sender_has_next(pair, to, source, outcome):
    async def without_acks(command, payload):
        response = await pair.deliver(command, payload)
        return response if payload == PROBE else None

    pair.route = without_acks
    await pair.add("sent", to=to)
    await pair.start_sender()
    await pair.until(pair.delivered)
    await pair.close()
    await pair.add("unsent", to=to)
    pair.source, pair.route = source, pair.deliver
    await pair.start_sender()
    await pair.drained()
    assert await pair.delivered() == ["sent", "unsent"]
    assert await pair.outcomes() == [("sent", outcome), ("unsent", "delivered")]


async def test_no_more_than_keep_is_left_of_a_message_that_a_fast_clock_accepted():
    selection = Selection(1, 0, [MessageId("u", "7", 1, 1, 0)], [time.time() + 7200])
    assert batch_of(selection, [Record(keep_s=5)]).messages[0].keep_s == 6
