"""The short form of requests and responses, and the field `json` of received messages."""

import asyncio
import json
import random

import orjson
import pytest

from rmb_peer.gateway.sending.envelopes import large_dat
from rmb_peer.protocol.address import Address
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.codec import json_scan, ordered_messages, plain_json, program_side, topic_messages
from rmb_peer.queues.codec.large_json import read_in_steps
from rmb_peer.queues.codec.messages import MalformedMessage, incoming_request, parse_request, parse_response
from rmb_peer.queues.codec.plain_json import DEPTH_MAX, PAYLOAD_BYTES_MAX
from rmb_peer.queues.records import backlog

VALUES = [
    b"null",
    b"1.10",
    b"[1e300, -0, 123456789012345678901234567890]",
    '{"json": "é\\u00e9\\"}", "dat":"QQ==", "ret":1,"ret":2}'.encode(),
    b"[" * DEPTH_MAX + b'"[[[["' + b"]" * DEPTH_MAX,
    b'"' + b"x" * (PAYLOAD_BYTES_MAX - 2) + b'"',
]


def short_request(value: bytes) -> bytes:
    return b'{"cmd":"a.b", "dst":7, "json" : ' + value + b' ,"ret":"answers"}'


def for_service(payload: bytes, schema: str | None = "application/json") -> bytes:
    return incoming_request(
        uid="u", source=Address.parse("7"), command="a.b", expiration_s=9, payload=payload, tags=None, schema=schema,
        timestamp_s=1,
    )  # fmt: skip


@pytest.mark.parametrize("value", VALUES, ids=range(len(VALUES)))
def test_the_text_of_a_value_is_unchanged_at_every_step(value: bytes) -> None:
    request = parse_request(short_request(value))
    assert (request.payload, request.destinations, request.schema) == (value, (7,), "application/json")
    assert (request.expiration_s, request.now_s, request.wants_json) == (300, 0, True)
    entry = for_service(value)
    assert entry.endswith(b',"json":' + value + b"}")
    assert program_side.read_request(entry).payload == value
    assert parse_response(b'{"ref":"u","dst":"7","json":' + value + b"}").payload == value


def test_a_short_request_may_have_any_encoding_that_a_long_one_may_have() -> None:
    text = short_request(b"1.10").decode()
    for raw in (text.encode("utf-16"), text.encode("utf-8-sig") + b"\r\n", text.encode() + b"\0"):
        assert parse_request(raw).payload == b"1.10"


@pytest.mark.parametrize("value", [b"NaN", b'"a\nb"', b'"\\ud800"', b"[" * 1010 + b"]" * 1010], ids=range(4))
def test_an_invalid_value_is_reported_to_the_caller(value: bytes) -> None:
    with pytest.raises(MalformedMessage) as raised:
        parse_request(short_request(value))
    assert raised.value.reply_to == "answers"


@pytest.mark.parametrize(
    "payload",
    [
        *(b"", b" ", b'1,"src":"1"', b"1}", b"1 2", b"1e400,2", b"NaN", b"01", b'"\xff"', b"\xef\xbb\xbf1", b"1\0"),
        *(b'[1e400,"\\ud800"]', b"9" * 5000, b"[" * 33 + b"]" * 33, b"[" * 9999, VALUES[-1] + b" "),
    ],
    ids=range(16),
)
def test_any_other_payload_is_only_in_dat(payload: bytes) -> None:
    assert b'"json"' not in for_service(payload)


def test_a_number_beyond_a_float_is_sent_but_arrives_only_in_dat() -> None:
    """Strict parsers, such as that of the released SDK, would reject the whole entry."""
    assert parse_request(short_request(b"[1e400]")).payload == b"[1e400]"
    assert "json" not in orjson.loads(for_service(b"[1e400]"))


def test_the_content_type_decides_and_an_entry_stays_one_line() -> None:
    assert b'"json"' not in for_service(b"1", "text/plain")
    for schema in (None, "application/ld+json; charset=utf-8"):
        assert for_service(b"[\n1]\n", schema).endswith(b'"json":[ 1] }')


def test_dat_wins_if_a_service_echoes_the_request() -> None:
    echo = json.loads(for_service(b"[1]")) | {"dst": "7", "dat": "bmV3"}
    assert parse_response(json.dumps(echo).encode()).payload == b"new"


def test_an_error_has_a_short_form() -> None:
    assert parse_response(b'{"ref":"u","dst":"7","err":{"code":4,"message":"no"}}').error == (4, "no")


def test_a_dat_inside_a_large_value_is_not_the_payload() -> None:
    assert large_dat(short_request(b'{"dat":"' + b"QUJD" * 100_000 + b'"}')) is None


def test_the_stored_request_remembers_its_form() -> None:
    waiting = PendingRequest("u", None, "answers", 9, (7,), wants_json=True)
    assert backlog.decode(backlog.encode(waiting)) == waiting


async def room(size_bytes: int) -> bool:
    return size_bytes < 1_000_000


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b"", "empty"),
        (b"x", "not_json"),
        (b"[" * 33 + b"]" * 33, "too_deep"),
        (b"[" * 70_000, "too_deep"),
        (VALUES[-1] + b',"src":"1"', "not_json"),
        (b'"' + b"x" * 500_000 + b'"', "no_room"),
        (b"1" + b" " * plain_json.LARGE_BYTES_MAX, "too_large"),
    ],
    ids=range(7),
)
async def test_a_field_says_why_json_is_absent(payload: bytes, reason: str) -> None:
    entry = orjson.loads(await plain_json.with_large_json(for_service(payload), payload, room))
    assert (entry["json_omitted"], entry["src"], "json" in entry) == (reason, "7", False)


async def test_a_large_value_is_added_in_steps_and_is_not_charged() -> None:
    payload, steps = json.dumps([{"json": 'a,"]'}] * 10_000, indent=1).encode(), 0
    task = asyncio.create_task(plain_json.with_large_json(for_service(payload), payload, room))
    while not task.done():
        steps += await asyncio.sleep(0, 1)
    assert steps >= len(payload) // json_scan.STEP_BYTES
    assert orjson.loads(entry := task.result())["json"] == orjson.loads(payload)
    assert plain_json.size_without_large_json(entry) == len(for_service(payload, "application/text"))
    assert program_side.read_request(entry).payload == payload


async def test_validation_in_steps_agrees_with_a_parser(monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(1)
    samples = (rb'{"a,":[1,[],{"b":"\\","\"]":[2,3]},"\\\","],"c":{"d":null,"e":-1.5}}', rb'"a,\"b\\"', b" [1,[2],3]")
    for _ in range(5000):
        monkeypatch.setattr(json_scan, "STEP_BYTES", chance.randint(2, 20))
        text = chance.choice(samples)
        for _ in range(chance.randrange(3)):
            at = chance.randrange(len(text))
            text = (
                text[:at] + bytes(chance.sample(b'[]{},:"\\0 ', chance.randrange(2))) + text[at + chance.randrange(2) :]
            )
        try:
            is_valid = not text[await json_scan.value_end(text, 0, DEPTH_MAX) :].strip()
        except ValueError:
            is_valid = False
        assert is_valid == ("json" in orjson.loads(for_service(text))), text


@pytest.mark.parametrize(
    ("fields", "outcome"),
    [
        ({}, b"null"),
        ({"err": False, "dat": "", "json": 1}, b"1"),
        ({"more": False}, b""),
        ({"err": "no stock"}, (500, "no stock")),
        ({"err": {"message": "no stock"}}, (500, "no stock")),
        ({"err": {"code": "ENOENT", "message": "no file"}}, (500, "ENOENT: no file")),
        ({"err": {"code": -32601, "message": "no method"}}, (500, "-32601: no method")),
        ({"err": {}}, (500, "{}")),
    ],
)
def test_what_handlers_return_is_a_response(fields: dict[str, object], outcome: object) -> None:
    response = parse_response(orjson.dumps({"ref": "u", "dst": "7"} | fields))
    assert (response.error or response.payload) == outcome


def test_a_misspelt_error_is_no_success() -> None:
    with pytest.raises(MalformedMessage, match="`json` is missing"):
        parse_response(b'{"ref":"u","dst":"7","error":"no stock"}')


def test_durations_may_have_a_unit() -> None:
    request = parse_request(short_request(b'1,"keep":"7d","exp":"2m"'))
    assert request.durability is not None
    assert (request.durability.keep_s, request.expiration_s) == (7 * 86400, 120)


@pytest.mark.parametrize("raw", [b'{"top":"news","json":[1.10]}', b'{"top":7,"ref":1,"dat":"","json":[1.10]}'])
def test_topics_and_ordered_lists_have_the_short_form(raw: bytes) -> None:
    new, request = topic_messages.read_publication(raw), ordered_messages.read_request(raw)
    assert (new.data, new.schema) == (request.data, request.schema) == (b"[1.10]", "application/json")
    message = topic_messages.topic_message("news", source="7", number=1, data=new.data, schema=new.schema)
    entry = ordered_messages.write_entry(ordered_messages.OrderedEntry(None, "g", data=new.data, schema=new.schema))
    assert orjson.loads(topic_messages.complete(message))["json"] == orjson.loads(entry)["json"] == [1.1]


@pytest.mark.parametrize("read", [topic_messages.read_publication, ordered_messages.read_request])
@pytest.mark.parametrize("field", [b'"json": [1.10,{"dat":"%b"}] ', b'"dat":"%b"', b'"json":1,"dat":"%b"'])
async def test_other_tasks_run_while_a_large_publication_or_ordered_message_is_read(read, field) -> None:
    raw, turns = b'{"ver":1,"top":"news",%b,"ret":"mine"}' % (field % (b"x" * 400_000)), []
    asyncio.get_running_loop().call_soon(turns.append, 1)
    assert await read_in_steps(read, raw) == read(raw)
    assert turns
