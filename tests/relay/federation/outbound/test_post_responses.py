"""What an answer means (spec rmb 6.8, 10.9)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relay.federation.outbound.post_responses import REJECTED, outcome_of, wait_s
from relay.federation.outbound.transport import Accepted, PostResult, Rejected, TryAgain
from rmb_peer.runtime.network.http_response import TEXT_CHARS_MAX, HttpResponse


def outcome(status: int, body: bytes = b"", **headers: str) -> PostResult:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return outcome_of("b.test", HttpResponse(status, named, body), 1_700_000_000.0)


def test_accepted() -> None:
    """202 and nothing else: a web page that says 200 is no relay."""
    assert outcome(202) == Accepted()
    assert outcome(200, b"hello") == TryAgain("garbage", "relay b.test answered 200")
    assert outcome(200, b"<html>") == TryAgain("garbage", "relay b.test answered 200")


@pytest.mark.parametrize(
    ("status", "body", "reason", "text"),
    [
        (404, b"destination offline", "offline", "destination offline"),
        (404, b"destination offline\n", "offline", "destination offline"),
        (400, b"destination offline", "refused", "b.test answered 400: destination offline"),
        (400, b"bad request: unknown twin destination", "unknown",
         "b.test answered 400: bad request: unknown twin destination"),
        (413, b"too large", "too_large", "b.test answered 413"),
    ],
)  # fmt: skip
def test_refused(status: int, body: bytes, reason: str, text: str) -> None:
    """Offline is said where it is true; all else names the relay, the status and its words."""
    assert outcome(status, body) == Rejected(reason, REJECTED + text)


@pytest.mark.parametrize("status", [400, 401, 403, 404, 409])
def test_who_refuses(status: int) -> None:
    """A relay of ours for good, whatever it says; a web server in its place only for now."""
    assert outcome(status, b"no", rmb_relay="rmb.2") == Rejected("refused", f"{REJECTED}b.test answered {status}: no")
    for_now = TryAgain("failing", f"a web server in place of relay b.test answered {status}", 7.0)
    assert outcome(status, b"no", retry_after="7") == for_now


@pytest.mark.parametrize(
    ("status", "reason"),
    [(408, "timeout"), (425, "busy"), (429, "busy"), (500, "failing"), (502, "failing"), (503, "busy"),
     (521, "failing"), (530, "failing"), (301, "garbage"), (204, "garbage"), (100, "garbage"), (999, "failing")],
)  # fmt: skip
def test_try_again(status: int, reason: str) -> None:
    """What blames the relay, or the moment; redirects lead nowhere."""
    expected = TryAgain(reason, f"relay b.test answered {status}: why", 7.0)
    assert outcome(status, b"why", retry_after="7", server="rmb-relay/0.1.0") == expected


@pytest.mark.parametrize("status", [200, 302, 400, 404, 429, 500, 503])
def test_words_of_another_server(status: int) -> None:
    """A record may lead to any server. What it says is not for the stranger who wrote the record."""
    said = outcome(status, b"internal page: the password is 1234")
    assert isinstance(said, TryAgain)
    assert said.text.endswith(f"answered {status}")


@pytest.mark.parametrize(
    ("header", "expected_s"),
    [
        ("12", 12.0),
        (" 0 ", 0.0),
        ("Tue, 14 Nov 2023 22:13:30 GMT", 10.0),
        ("Tue, 14 Nov 2023 22:13:10 GMT", 0.0),
        ("-5", 0.0),
        ("soon", 0.0),
        ("", 0.0),
        (None, 0.0),
        ("9" * 400, 999999999.0),
        ("٣", 0.0),
    ],
)
def test_retry_after(header: str | None, expected_s: float) -> None:
    """Seconds or a date (RFC 9110, 10.2.3)."""
    assert wait_s(header, 1_700_000_000.0) == expected_s


@given(st.integers(0, 999), st.binary(max_size=2000), st.text(max_size=40))
def test_any_answer(status: int, body: bytes, header: str) -> None:
    """Has an outcome; strangers' words are short and on one line."""
    result = outcome(status, body, retry_after=header)
    if not isinstance(result, Accepted):
        assert result.text.isprintable()
        assert len(result.text) < TEXT_CHARS_MAX + 100
