"""The fields `keep`, `key`, `one_way` and `receipt` of a request."""

from typing import Any

import orjson
import pytest

from rmb_peer.queues.codec.durable_fields import KEEP_S_MAX, Durability
from rmb_peer.queues.codec.messages import MalformedMessage, parse_request, parse_response

SHORT = {"cmd": "order.new", "dst": "lisbon", "json": {}}
LONG = {"ver": 1, "cmd": "order.new", "dst": [7], "dat": "", "exp": 300, "now": 0}


@pytest.mark.parametrize("form", [SHORT, LONG], ids=["short", "long"])
@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"ret": "r"}, None),
        ({"ret": "r", "keep": None, "key": None, "one_way": False, "receipt": None}, None),
        ({"keep": 60}, Durability(60, one_way=True)),
        ({"keep": "60", "ret": None}, Durability(60, one_way=True)),
        ({"keep": KEEP_S_MAX, "ret": "r"}, Durability(KEEP_S_MAX)),
        ({"key": 17, "ret": "r", "exp": 20}, Durability(20, "17")),
        ({"one_way": True, "ret": "r"}, Durability(300, one_way=True)),
        ({"keep": 9, "former_key": "k"}, Durability(9, one_way=True, former_key="k")),
        ({"keep": 9, "former_key": "k", "key": "new"}, Durability(9, "new", one_way=True)),
        ({"keep": 9, "former_key": []}, Durability(9, one_way=True)),
        *(
            ({"one_way": {"not_before": text}, "ret": "r"}, Durability(300, one_way=True, not_before_s=at_s))
            for text, at_s in {
                "1970-01-01T01:01:00+01:00": 60,
                "1970-01-01t00:01:00.000z": 60,
                "1970-01-01 00:01:00.000000001Z": 61,
                "0001-01-01T00:00:00+01:00": 1,
            }.items()
        ),
        ({"keep": 9, "exp": 0}, Durability(9, one_way=True)),
        ({"receipt": "delivered", "ret": "r"}, Durability(300, receipt="delivered")),
    ],
)
def test_valid_fields(form: dict[str, Any], fields: dict[str, Any], expected: Durability | None) -> None:
    request = parse_request(orjson.dumps(form | fields))
    assert (request.durability, request.reply_to) == (expected, fields.get("ret") or "")


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        *(({"keep": keep}, "`keep` must be a number of seconds") for keep in (0, -1, KEEP_S_MAX + 1, "soon", True)),
        *(({"key": key}, "`key` must be a string of 1 to 256 bytes") for key in ("", "é" * 129, [1])),
        ({"one_way": "yes"}, "`one_way` must be true or false"),
        *(({"one_way": one}, "and no other key") for one in ({}, {"not_before": "2027-01-02T06:00:00Z", "at": 1})),
        *(
            ({"one_way": {"not_before": value}}, "with a zone")
            for value in ("2027-01-02T06:00:00", "2027-01-02", "2027-02-30T06:00:00Z", 1798866000, None)
        ),
        ({"keep": 9, "one_way": False}, "`ret` must name the list"),
        ({"receipt": ["accepted"], "ret": "r"}, "`receipt` must be"),
        ({"receipt": "accepted"}, "`receipt` needs `ret`"),
        ({"keep": 9, "exp": 0, "ret": "r"}, "`exp` must be at least 1"),
        ({"keep": 9, "ret": "msgbus.system.local"}, "must not name a queue of the gateway"),
        *(({"keep": 9, name: True}, f"`{name}` cannot be combined") for name in ("stream", "sign", "unordered")),
    ],
)
def test_invalid_fields(fields: dict[str, Any], text: str) -> None:
    with pytest.raises(MalformedMessage, match=text):
        parse_request(orjson.dumps(SHORT | fields))


@pytest.mark.parametrize("payload", ["aGk=", "hello", {"sku": 17}])
def test_dat_in_the_short_form_is_named(payload: object) -> None:
    with pytest.raises(MalformedMessage, match="give the payload in `json`") as caught:
        parse_request(orjson.dumps({"cmd": "echo", "dst": "lisbon", "ret": "r", "dat": payload}))
    assert caught.value.reply_to == "r"
    with pytest.raises(MalformedMessage, match="give the payload in `json`") as caught:
        parse_response(orjson.dumps({"ref": "u", "dst": "7", "dat": payload}))
    assert caught.value.responds_to is not None


def test_a_short_request_without_a_payload_is_told_so() -> None:
    with pytest.raises(MalformedMessage, match="`json` is missing") as caught:
        parse_request(b'{"cmd":"echo","dst":"lisbon","ret":"r"}')
    assert caught.value.reply_to == "r"
