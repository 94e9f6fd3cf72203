"""Whose answer it is, and what it says."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.runtime.network.http_response import TEXT_CHARS_MAX, HttpResponse, one_line

NOW_S = 1_700_000_000.0  # Tue, 14 Nov 2023 22:13:20 GMT


@pytest.mark.parametrize(
    ("headers", "body", "ours", "relay"),
    [
        ({"server": "rmb-relay/0.1.0"}, b"", True, True),
        ({"server": "nginx", "rmb-relay": "rmb.2"}, b"no", True, True),
        ({"server": "nginx", "rmb-refusal": "busy"}, b"", False, True),
        ({}, b"failed to get twin: chain is away", False, True),
        ({}, b"destination offline", False, True),
        ({}, b"page not found", False, True),
        ({}, b"404 page not found\n", False, False),
        ({"server": "cloudflare"}, b"<html>destination offline", False, False),
        ({}, b"", False, False),
    ],
)
def test_whose(headers: dict[str, str], body: bytes, ours: bool, relay: bool) -> None:
    """A relay of ours shows itself by headers, also behind a web server; others by their known texts."""
    answer = HttpResponse(400, headers, body)
    assert (answer.by_our_relay, answer.by_relay) == (ours, relay)


def test_repeated_headers() -> None:
    """Some web servers send one twice; the last one counts."""
    headers = [("Server", "a"), ("server", "b"), ("Retry-After", "1")]
    assert HttpResponse.read(404, headers, None) == HttpResponse(404, {"server": "b", "retry-after": "1"}, b"")


def test_a_status_is_told_once() -> None:
    """Many pages begin with it."""
    assert HttpResponse(404, {}, b"404 page not found\n").text == "404 page not found"
    assert HttpResponse(521, {}, b"").text == "521"


def test_a_redirect() -> None:
    """Where it leads is told, without a token that it repeats."""
    assert (
        HttpResponse(301, {"location": "https://relay.test/?e30.e30.c2ln"}, b"moved").text
        == "301 to https://relay.test/"
    )


@pytest.mark.parametrize(
    ("date", "expected"),
    [
        ("Tue, 14 Nov 2023 22:12:30 GMT", None),
        ("Tue, 14 Nov 2023 20:13:20 GMT", "7200 s ahead of the relay"),
        ("Thu, 14 Dec 2023 22:13:20 GMT", "2592000 s behind the relay"),
        ("yesterday", None),
        ("", None),
        (None, None),
    ],
)
def test_a_wrong_clock(date: str | None, expected: str | None) -> None:
    """It is told with the way out; a clock is not blamed for a date that makes no sense."""
    told = HttpResponse(401, {} if date is None else {"date": date}).wrong_clock(NOW_S)
    assert told == (expected and f"this machine is {expected}: set the clock that is wrong, best by NTP")


@given(st.binary(max_size=2000), st.text(max_size=60))
def test_any_answer(body: bytes, date: str) -> None:
    """Words of strangers are short, and on one line."""
    answer = HttpResponse(500, {"date": date}, body)
    answer.wrong_clock(NOW_S)
    assert answer.text.isprintable()
    assert len(answer.text) <= TEXT_CHARS_MAX + 4


def test_one_line() -> None:
    """Line breaks, control characters and invalid UTF-8 cannot deface a log or a terminal; pages are left out."""
    assert one_line(b"a\r\n b\t\x1b[31mc\xff") == "a b ?[31mc\N{REPLACEMENT CHARACTER}"
    assert one_line(b"x" * 5000) == "x" * (TEXT_CHARS_MAX - 1) + "…"
    assert one_line(b"\n<!DOCTYPE html><h1>Not Found</h1>") == ""
