"""JSON as other languages write it: read where its meaning is clear, else its sender is found (spec rmb 5.2, 5.4)."""

import base64
import json
import math
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rmb_peer.protocol.address import Address
from rmb_peer.queues.codec.messages import MalformedMessage, OutgoingRequest, parse_request, parse_response
from tests.support.gateways import request_json, response_json

USUAL = request_json(7, now=1_700_000_000)
ANSWER = response_json({"ref": "uid-1", "src": "7:x"}, b"hello", now=1_700_000_000)
LONG = bytes(range(256))


def request(**changes: Any) -> bytes:
    return request_json(7, **{"now": 1_700_000_000, **changes})


@pytest.mark.parametrize(
    "raw",
    [
        USUAL.decode().encode("utf-8-sig"),
        USUAL.decode().encode("utf-16"),
        USUAL.decode().encode("utf-16-le"),
        USUAL.decode().encode("utf-16-be"),
        USUAL + b"\0",
        request(ver="1", exp="60", now="1700000000", dst=["7"]),
        request(ver=1.0, exp=60.0, now=1_700_000_000.25, dst=[7.0]),
        request(exp=59.3),
        request(dst=7),
        request(dst="7"),
        request(dat="aGVs\nbG8=\n"),
        request(dat="aGVs\r\nbG8"),
        USUAL.replace(b"aGVsbG8=", b"aGVs\nbG8=\n"),
        request(uid="", src=0, con=math.nan, sig=-math.inf, err="\ud83c"),
    ],
)
def test_a_clear_meaning_is_taken(raw: bytes) -> None:
    """Encodings, marks, numbers as text, a fraction of a second, line ends, and what stands in fields nobody reads."""
    assert parse_request(raw) == parse_request(USUAL)


def test_numbers_are_texts_where_a_text_is_wanted() -> None:
    """References and lists are often numbers; digits are never lost."""
    read = parse_request(request(ref=18446744073709551615, ret=17, cmd=5))
    assert (read.reference, read.reply_to, read.command) == ("18446744073709551615", "17", "5")
    with pytest.raises(MalformedMessage, match="`ref` must be a string or null"):
        parse_request(request(ref=10**30))


@pytest.mark.release
@given(st.binary(min_size=1), st.integers(1, 80), st.sampled_from(["\n", "\r\n", "\n\t"]), st.booleans())
def test_base64_of_all_writers(payload: bytes, width: int, line_end: str, for_urls: bool) -> None:
    """Lines of any length, either alphabet, with padding and without."""
    text = (base64.urlsafe_b64encode if for_urls else base64.b64encode)(payload).decode()
    for written in (text, text.rstrip("=")):
        lines = line_end.join(written[at : at + width] for at in range(0, len(written), width)) + line_end
        assert parse_request(request(dat=lines)).payload == payload


@pytest.mark.parametrize(
    ("raw", "reason"),
    [
        (request(ref="party \ud83c"), "malformed request: `ref` holds half of a character"),
        (request(exp=math.nan), "malformed request: `exp` must be an integer"),
        (request(exp=math.inf), "malformed request: `exp` must be an integer"),
        (request(exp=True), "malformed request: `exp` must be an integer"),
        (request(dst=[True]), "malformed request: `dst` must be a list of twin ids"),
        (request(dat="aGVs bG8="), "malformed request: `dat` is not standard base64: it contains a space"),
        (USUAL[:-1] + b",}", "not JSON: "),
        (USUAL[:-1], "not JSON: "),
        (str(json.loads(USUAL)).encode(), "not JSON: "),
        (USUAL.replace(b"hello", b"").replace(b"application", "déjà".encode("latin-1")), "not JSON: "),
        (b"{ver: 1, ret: 'my-ret', ref: \"my-ref\", dst: [7]}", "not JSON: "),
    ],
)
def test_whoever_sent_anything_else_is_found(raw: bytes, reason: str) -> None:
    """A reason that is true, the list in `ret`, and the reference."""
    with pytest.raises(MalformedMessage) as raised:
        parse_request(raw)
    assert str(raised.value).startswith(reason)
    assert raised.value.reply_to == "my-ret"
    assert (raised.value.reference or "").replace("party \ufffd", "my-ref") == "my-ref"


@pytest.mark.parametrize(
    "raw", [b"{'ret': 'a', 'x': {'ret': 'b'}}", b"{'ret': 'rmb:outbox'}", b"{'secret': 'a'}", b"x"]
)
def test_nobody_is_told_by_guess(raw: bytes) -> None:
    """Two lists, a queue of the gateway, or a name that only ends like the field."""
    with pytest.raises(MalformedMessage) as raised:
        parse_request(raw)
    assert raised.value.reply_to is None


@pytest.mark.parametrize(
    "raw",
    [
        ANSWER.decode().encode("utf-8-sig"),
        ANSWER.decode().encode("utf-16"),
        response_json({"ref": "uid-1", "src": ["7:x"]}, b"hello", now="1700000000", ver="1", err=""),
        response_json({"ref": "uid-1", "src": "7:x"}, dat="aGVs\nbG8=\n", now=1_700_000_000.9),
    ],
)
def test_answers_with_a_clear_meaning_are_taken(raw: bytes) -> None:
    """The same for services; an empty `err` is none."""
    assert parse_response(raw) == parse_response(ANSWER)


def test_the_text_of_an_error_may_be_cut_anywhere() -> None:
    """It is for people: half of an emoji does not keep it from them."""
    raw = response_json({"ref": "u", "src": 7}, err={"code": "404", "message": "no \ud83c"})
    assert (parse_response(raw).error, parse_response(raw).destination) == ((404, "no \ufffd"), Address(7))


@pytest.mark.parametrize(
    "raw", [ANSWER[:-1], str(json.loads(ANSWER)).encode(), ANSWER.replace(b'"dat"', b'"tad"'), ANSWER + b"}"]
)
def test_whoever_waits_for_a_broken_answer_is_found(raw: bytes) -> None:
    """The asker and the uid."""
    with pytest.raises(MalformedMessage) as raised:
        parse_response(raw)
    assert raised.value.responds_to == (Address(7, "x"), "uid-1")


ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(st.characters()),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=5,
)
NAMES = ("ver", "ref", "cmd", "exp", "dat", "tag", "dst", "shm", "now", "err")


@pytest.mark.slow
@given(
    st.dictionaries(st.sampled_from(NAMES), ANYTHING),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32"]),
)
def test_any_value_in_any_field_is_answered(fields: dict[str, Any], encoding: str) -> None:
    """Whatever the other fields hold, in whatever encoding: it is taken, or the sender is found."""
    raw = json.dumps({**json.loads(USUAL), **fields}).encode(encoding)
    try:
        read = parse_request(raw)
    except MalformedMessage as error:
        assert error.reply_to == "my-ret"
        (error.reference or "").encode()
        str(error).encode()
    else:
        assert read.reply_to == "my-ret"
        for text in (read.reference, read.command, read.tags, read.schema):
            (text or "").encode()


@given(st.binary(max_size=60), st.integers(0, len(USUAL)), st.integers(0, 20))
@example(b"\xff", 0, 0)
@example(b"[" * 5000, 0, len(USUAL))
def test_bytes_that_were_damaged_never_crash(noise: bytes, at: int, cut: int) -> None:
    """Noise anywhere in a message: read, or refused with a text that can be sent."""
    for raw, parse in ((USUAL, parse_request), (ANSWER, parse_response)):
        try:
            parse(raw[:at] + noise + raw[at + cut :])
        except MalformedMessage as error:
            (error.reply_to or "").encode()
            (error.reference or "").encode()


def test_the_usual_form_needs_no_second_look(monkeypatch: pytest.MonkeyPatch) -> None:
    """The fast path stays as fast."""
    monkeypatch.setattr("rmb_peer.queues.codec.messages.lenient_json", None)
    assert isinstance(parse_request(USUAL), OutgoingRequest)
    assert parse_response(ANSWER).payload == b"hello"
