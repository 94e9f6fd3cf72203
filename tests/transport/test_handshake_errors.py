"""What a gateway makes of a refusal."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.runtime.network.http_response import HttpResponse
from rmb_peer.transport.handshake_errors import NOT_ADMITTED_S, RETRY_AFTER_S_MAX, HandshakeRejection, understand


@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize(
    ("retry_after", "wait_s"),
    [("60", 60), (" 7 ", 7), ("99999999999", RETRY_AFTER_S_MAX), ("", 0), ("-5", 0), ("1.5", 0),
     ("Wed, 21 Oct 2015 07:28:00 GMT", 0)],
)  # fmt: skip
def test_later(status: int, retry_after: str, wait_s: float) -> None:
    """It stays away for as long as it is told, within reason; without a time the ordinary pauses do."""
    refused = understand(HttpResponse(status, {"retry-after": retry_after}, b"busy"))
    assert refused == HandshakeRejection("relay is temporarily unavailable", f"{status} busy", wait_s)


def test_not_admitted() -> None:
    """The relay says what to do, once; asking again at once would change nothing."""
    text = "twin 7 needs a ticket for this relay: ask its operator for one"
    for retry_after, wait_s in (("120", 120), ("", NOT_ADMITTED_S)):
        answer = HttpResponse(403, {"rmb-refusal": "not_admitted", "retry-after": retry_after}, text.encode())
        assert understand(answer) == HandshakeRejection("relay does not admit this twin", f"403 {text}", wait_s)


def test_another_refusal_of_a_relay() -> None:
    """The ordinary pauses; a time that nobody asked for is ignored."""
    refused = understand(HttpResponse(401, {"retry-after": "500"}, b"twin not found 7"))
    assert refused == HandshakeRejection("relay refused the connection", "401 twin not found 7")


def test_a_relay_that_got_no_upgrade() -> None:
    """It takes them on any path, so the web server in front of it did not pass this one on."""
    refused = understand(HttpResponse(404, {}, b"page not found"))
    assert refused.event == "relay refused the connection"
    assert "the WebSocket upgrade did not arrive" in refused.reason


def test_a_web_server_in_place_of_the_relay() -> None:
    """One that says that the relay is away needs no advice; one without a relay may have a wrong URL."""
    for status in (502, 521, 530):
        refused = understand(HttpResponse(status, {}, b"<html>"))
        assert refused == HandshakeRejection("a web server responded instead of the relay", str(status))
    for status in (200, 301, 404):
        refused = understand(HttpResponse(status, {}, b"404 page not found"))
        assert refused.event == "a web server responded instead of the relay"
        assert "check the URL" in refused.reason and "upgrades" in refused.reason


@given(st.integers(100, 999), st.text(), st.text())
def test_any_answer(status: int, reason: str, retry_after: str) -> None:
    """Nothing that a server says keeps the gateway away for longer than the limit."""
    answer = HttpResponse(status, {"rmb-refusal": reason, "retry-after": retry_after})
    assert 0 <= understand(answer).wait_s <= RETRY_AFTER_S_MAX
