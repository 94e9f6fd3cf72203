"""An oversized entry is never read whole, wherever it waits, and its program gets error 413."""

import asyncio
import json
import tracemalloc
from contextlib import asynccontextmanager, contextmanager

import pytest

from rmb_peer.order.store import OrderStore, Stamp
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.codec import ordered_messages
from rmb_peer.queues.codec.cancel_messages import parse_cancellation
from rmb_peer.queues.codec.json_fields import REFERENCE_CHARS_MAX
from rmb_peer.queues.codec.messages import MalformedMessage, parse_request, parse_response
from rmb_peer.queues.codec.topic_messages import read_publication, read_subscription
from rmb_peer.queues.lists.input_list import InputList
from rmb_peer.store.address import StoreAddress
from tests.queues.test_dequeue import armed, setup

END = keys.SHORTENED_END_BYTES
ADDRESS = {"ret": "answers", "ref": "17", "dst": "7", "top": "news", "grp": "shops", "confirm": "results"}


def shortened(raw):
    return f"{keys.SHORTENED}{len(raw)} bytes\n".encode() + raw[:END] + raw[-END:]


def error_of(parse, raw):
    with pytest.raises(BadRequest) as caught:
        parse(raw)
    return caught.value


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "latin-1"])
@pytest.mark.parametrize("is_payload_first", [False, True])
@pytest.mark.parametrize("payload", ['ü","ret":"inner', {"a": 1, "ret": "inner", "ref": "inner"}])
def test_the_address_is_found_on_either_side_of_the_payload(payload, is_payload_first, encoding):
    body = {"json": [payload] * 8000}
    fields = body | ADDRESS if is_payload_first else ADDRESS | body
    error = error_of(parse_request, shortened(json.dumps(fields, ensure_ascii=False).encode(encoding)))
    assert (error.code, error.reply_to, error.reference, error.is_durable) == (413, "answers", "17", False)


def test_each_kind_of_entry_gets_its_error():
    raw = shortened(json.dumps({"keep": 60, "json": "x" * 3 * END} | ADDRESS).encode())
    assert error_of(parse_request, raw).is_durable
    assert error_of(parse_response, raw).responds_to[1] == "17"
    assert error_of(parse_cancellation, raw).reply_to == "results"
    for parse in (read_publication, read_subscription):
        error = error_of(parse, raw)
        assert (error.code, error.topic, error.reply_to, error.reference) == (413, "news", "answers", "17")
    assert error_of(ordered_messages.read_request, raw).code == 413
    assert ordered_messages.salvage_request(raw) == ("17", "shops", b"", None, "answers")


@pytest.mark.parametrize("parse", [parse_request, read_publication, read_subscription])
def test_a_ref_has_a_limit(parse):
    def entry(chars):
        return json.dumps(ADDRESS | {"ver": 1, "cmd": "a", "dat": "", "exp": 5, "now": 0, "ref": "r" * chars}).encode()

    assert len(parse(entry(REFERENCE_CHARS_MAX)).reference) == REFERENCE_CHARS_MAX
    error = error_of(parse, entry(REFERENCE_CHARS_MAX + 1))
    assert (error.code, error.reply_to, error.reference) == (400, "answers", None)


@pytest.mark.parametrize(
    ("options", "is_durable"),
    [('"keep":60', True), ('"one_way": true', True), ("'key':'a'", True), ('"keep": null', False), ('"exp":5', False)],
)
def test_a_durable_message_is_recognized_in_invalid_json(options, is_durable):
    with pytest.raises(MalformedMessage) as caught:
        parse_request(f'{{"dst":7,"cmd":"order","json":"Müller",{options}}}'.encode("latin-1"))
    assert caught.value.is_durable == is_durable


@pytest.fixture(scope="module")
def huge():
    return json.dumps({"json": "x" * keys.ENTRY_BYTES_MAX} | ADDRESS).encode()


@contextmanager
def little_memory():
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < keys.ENTRY_BYTES_MAX // 8
    finally:
        tracemalloc.stop()


@asynccontextmanager
async def closing(reader):
    try:
        yield reader
    finally:
        await reader.close()


@pytest.mark.ci_rows("among many")
@pytest.mark.slow
@pytest.mark.parametrize("place", ["awaited", "among few", "among many", "outbox"])
async def test_the_dequeuer_does_not_read_it(tmp_path, huge, place):
    async with setup(tmp_path) as (queues, program):
        others = [b"small"] * {"among few": 3, "among many": 2000}.get(place, 0)
        waiting = await armed(queues, program) if place == "awaited" else None
        if place == "outbox":
            await program.xadd(keys.OUTBOX, {"q": huge})
        else:
            await program.rpush("staged", *others, huge, *others[:3])
        with little_memory():
            if place != "outbox":
                await program.rename("staged", keys.LOCAL_REQUESTS)
            items = await (waiting or queues.take(100))
            while all(item.raw == b"small" for item in items):
                items = await queues.take(100)
        assert [item.raw for item in items if item.raw != b"small"] == [shortened(huge)]


@pytest.mark.release
async def test_no_other_reader_does(tmp_path, huge):
    async with setup(tmp_path) as (_, program):
        address = StoreAddress.of(program)
        await program.rpush("staged", huge)
        async with closing(InputList(address, "input", "taking")) as reader, closing(OrderStore(address)) as ordered:
            waiting = asyncio.create_task(reader.take())
            while not (await program.info("clients"))["blocked_clients"]:
                await asyncio.sleep(0.002)
            with little_memory():
                await program.rename("staged", "input")
                assert await waiting == await reader.take() == [shortened(huge)]  # the second is in progress
                await program.rename("taking:batch", keys.ORDERED)
                assert (await ordered.take(Stamp("", 0, 1, 0)))[1] == [shortened(huge)]
