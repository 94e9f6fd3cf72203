"""The strict parser of the short form agrees with the lenient one, on generated messages."""

import json
import random
from collections import Counter

import pytest

from rmb_peer.queues.codec import lenient_json, plain_json
from rmb_peer.queues.codec.messages import MalformedMessage, parse_request, parse_response
from rmb_peer.queues.codec.plain_json import DEPTH_MAX

NAMES = ['"json"', r'"\u006ason"', r'"a\"json"', '"ret"', r'"r\u0065t"', '"dst"', '"dat"', '"é"', '""', '","']
TEXTS = [*NAMES, r'"\\"', r'"\\\"]"', '"[[{"', '"}]"', r'",\"json\":1}"', r'"\ud83c\udf89"']
SCALARS = [*TEXTS, "null", "true", "false", "-0", "1.10", "1E5", f"[{2**64},{-(10**30)}]"]
UNUSUAL = ["1e400", "9" * 5000, "NaN", r'"\ud800"', '"a\nb"', *("[" * n + "]" * n for n in (33, 400, 1030))]
OPTIONS = [
    *('"ver":1', '"ver":null', '"exp":"2m"', '"exp":null', '"now":1.5', '"shm":null', '"shm":"a/b"', '"ref":5'),
    *('"dat":""', '"dat":null', '"dat":"QQ=="', '"dst":[7,"porto"]', '"dst":"@all"', '"keep":60', '"more":true'),
    *('"err":false', '"err":"no"', '"err":{"code":4,"message":"no"}', '"tag":"json"', '"stream":true'),
]
FORMS = [
    (parse_request, ['"cmd":"a.b"', '"dst":"lisbon"', '"ret":"answers"']),
    (parse_response, ['"ref":"u"', '"dst":"7"']),
]


def spaced(chance, text):
    return text.join(chance.choices(["", "", " ", "\r\n\t"], k=2))


def field(chance, name, depth):
    return spaced(chance, name) + ":" + spaced(chance, value(chance, depth))


def value(chance, depth):
    kind, items = chance.randrange(3) if depth else 0, range(chance.randrange(4))
    if kind == 1:
        return "[" + ",".join(value(chance, depth - 1) for _ in items) + "]"
    if kind == 2:
        return "{" + ",".join(field(chance, chance.choice(NAMES), depth - 1) for _ in items) + "}"
    return chance.choice(UNUSUAL if chance.random() < 0.05 else SCALARS)


def message(chance, required):
    names = ['"json"', *chance.choices(NAMES, k=chance.randrange(3))]
    fields = [*required, *chance.sample(OPTIONS, chance.randrange(3)), *(field(chance, name, 2) for name in names)]
    chance.shuffle(fields)
    text = spaced(chance, "{" + ",".join(fields) + "}")
    if chance.random() < 0.2:
        at = chance.randrange(len(text))
        text = text[:at] + chance.choice(["", *'[]{},:"\\0']) + text[at + chance.randrange(2) :]
    return text


def outcome(parse, raw):
    try:
        return parse(raw)
    except MalformedMessage as error:
        return str(error) if str(error).startswith("malformed") else "not JSON", vars(error)


@pytest.mark.ci_rows("parse_response-required1")
@pytest.mark.parametrize(("parse", "required"), FORMS)
@pytest.mark.slow
def test_both_parsers_agree(parse, required):
    """Only the lenient parser reads a message with a byte order mark."""
    chance, kinds = random.Random(1), Counter()
    for _ in range(2000):
        text = message(chance, required)
        found = outcome(parse, text.encode())
        assert found == outcome(parse, text.encode("utf-8-sig")), text
        kinds[type(found)] += 1
    assert len(kinds) == 2 and min(kinds.values()) > 500


@pytest.mark.parametrize(("parse", "required"), FORMS)
def test_an_ordinary_message_needs_no_lenient_parser(parse, required, monkeypatch):
    for name in ("text_of", "request_fields", "response_fields"):
        monkeypatch.delattr(lenient_json, name)
    payload = json.dumps([{"json": 'é"', "ret": [1.5], "dst": None}] * 50)
    for at in range(len(required) + 1):
        text = "{" + ", ".join([*required[:at], '"json": ' + payload, *required[at:]]) + "}"
        assert parse(text.encode()).payload == payload.encode()


def test_brackets_in_strings_do_not_count_as_depth():
    chance = random.Random(1)
    for depth in (DEPTH_MAX, DEPTH_MAX + 1) * 100:
        text = "[]"
        for _ in range(depth - 1):
            text = chance.choice(["[%s,%s,%s,{}]", "{%s:%s,%s:[]}"]) % (
                chance.choice(TEXTS),
                text,
                chance.choice(TEXTS),
            )
        assert plain_json.with_json(b"{}", text.encode()).endswith(b'"too_deep"}') == (depth > DEPTH_MAX), text
