"""The payload format and the header rules."""

import json

import pytest

from rmb_peer.http.messages import (
    BadHttpMessage,
    HttpRequest,
    HttpResponse,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    read_headers,
    request_headers,
    response_headers,
)

HEADERS = (("A", "1"), ("a", "ü\t2"), ("B", ""))


def test_messages_survive_encoding() -> None:
    request, response = HttpRequest("PUT", "/a?b=%0a", HEADERS, b"\n\xff\n"), HttpResponse(299, HEADERS, b"\n\x00")
    assert decode_request(encode_request(request)) == request
    assert decode_response(encode_response(response)) == response
    assert decode_request(b'{"method": "GET", "target": "/"}') == HttpRequest("GET", "/")


@pytest.mark.parametrize(
    "change",
    [
        {"method": "GET / HTTP/1.1\r\n"}, {"method": "GET\n"}, {"method": None}, {"target": "http://other.test/"},
        {"target": "@other.test"}, {"target": "*"}, {"target": "/a b"}, {"target": "/a\n"}, {"target": "/a#b"},
        {"target": "/ü"}, {"headers": [["A", "1\r\nHost: x"]]}, {"headers": [["A", "\0"]]}, {"headers": [["A:", "1"]]},
        {"headers": [["X-Rmb-Source ", "1"]]}, {"headers": [["A", 1]]}, {"headers": ["ab"]}, {"headers": {"A": "1"}},
        {"headers": [["A", "1"]] * 121}, {"headers": [["A", "1" * 65536]]},
    ],
    ids=lambda change: str(change)[:40],
)  # fmt: skip
def test_an_invalid_request_is_rejected(change: dict[str, object]) -> None:
    with pytest.raises(BadHttpMessage):
        decode_request(json.dumps({"method": "GET", "target": "/"} | change).encode())


@pytest.mark.parametrize("payload", [b"", b"[]", b"\xff\n", b'{"status": 101}', b'{"status": "200"}', b"{}"])
def test_an_invalid_response_is_rejected(payload: bytes) -> None:
    with pytest.raises(BadHttpMessage):
        decode_response(payload)


def test_only_end_to_end_headers_are_carried() -> None:
    names = ("Keep-Alive", "Transfer_Encoding", "Upgrade", "X-Hop", "X-RMB-Source", "x_rmb_source", "X.Rmb.Other")
    kept = (("Content-Length", "3"), ("Set-Cookie", "a"), ("Set-Cookie", "b"))
    headers = (("Connection", "close, x-hop"), *((name, "1") for name in names), *kept)
    assert response_headers(headers) == kept
    assert request_headers((*headers, ("host", "other.test"), ("Expect", "100-continue"))) == kept[1:]


def test_a_value_that_is_not_utf8_keeps_its_characters() -> None:
    assert read_headers([(b"A", b"\xfc"), (b"B", "ü".encode())]) == (("A", "ü"), ("B", "ü"))


def test_a_reader_that_ignores_latin1_gets_the_characters() -> None:
    headers = read_headers([(b"A", "ü".encode()), (b"A", b"\xfc")], exact=True)
    request, response = encode_request(HttpRequest("GET", "/", headers)), encode_response(HttpResponse(200, headers))
    assert decode_request(request).headers == decode_response(response).headers == (("A", "ü"), ("A", "ü"))
    assert decode_request(request, exact=True).headers == decode_response(response, exact=True).headers == headers


@pytest.mark.parametrize("latin1", [[0], [1], [[]], "0"])
def test_an_invalid_latin1_is_rejected(latin1: object) -> None:
    with pytest.raises(BadHttpMessage, match="latin1"):
        decode_response(json.dumps({"status": 200, "headers": [["A", "€"]], "latin1": latin1}).encode(), exact=True)
