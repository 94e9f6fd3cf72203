"""The HTTP status for each failed call."""

from functools import partial
from types import SimpleNamespace

import pytest

from rmb_peer.http.proxy.errors import failed_call, failed_connection
from rmb_peer.registry.name_pins import NamePin, NamePins
from rmb_peer.sdk.errors import NotTaken, call_error


@pytest.mark.parametrize(
    ("source", "code", "status"),
    [
        *(("7", code, code) for code in (400, 403, 404, 413, 429, 502, 504)),
        *(("7", code, 502) for code in (0, 104, 200, 401, 500, 503)),
        ("", 103, 404),
        ("", 102, 504),
        ("", 504, 504),
        ("0", 0, 502),
    ],
)
def test_the_status_and_the_original_code(source, code, status):
    error = failed_call(call_error(source, code, "text\r\n\x1b", 7, 0))
    assert (error.status, error.headers()["X-Rmb-Error"]) == (status, str(code))
    assert error.text.isprintable()


def test_a_request_that_no_gateway_dequeued():
    assert "was not sent" in failed_call(NotTaken("no gateway")).text


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (413, "the service's answer was too large: 17 MiB"),
        (502, "given up: a worker ended without finishing the request"),
        (503, "the service was stopped"),
        (504, "the service took too long"),
    ],
)
def test_an_error_after_the_run_invites_no_retry(code, text):
    """The first four are from earlier releases."""
    error = failed_call(call_error("7", code, text, 7, 0))
    assert error.status in (502, 504) and error.text.endswith("The request may have run.")
    assert error.headers()["X-Should-Retry"] == "false" and "Retry-After" not in error.headers()
    assert "again" not in error.text and "as a stream" not in error.text


@pytest.mark.parametrize(
    "cause",
    [NotTaken("no gateway"), call_error("0", 0, "destination offline", 7, 0), call_error("7", 429, "full", 7, 0)],
)
def test_a_request_that_has_not_run_may_be_repeated(cause):
    error = failed_call(cause)
    assert "X-Should-Retry" not in error.headers() and "may have run" not in error.text


@pytest.mark.parametrize("source", ["", "0", "7"])
@pytest.mark.parametrize("seconds", [0.1, 59])
def test_a_request_that_expires_at_once_points_to_the_clocks(source, seconds):
    error = failed_call(call_error(source, 0, "message has expired", 7, seconds), 60)
    assert ("check the clocks" in error.text) is (seconds < 1)


@pytest.mark.parametrize("code", [102, 404, 413, 429, 500, 502, 503])
@pytest.mark.parametrize(
    "text",
    [
        "order saved; the e-mail was not sent",
        "order saved; the request was not sent",
        "destination offline",
        "no worker has this number",
        "the voucher has expired",
        "the printer has run out of paper",
        "the account is beyond its credit",
        "request expired before the service took it; last error: order saved",
    ],
)
def test_the_words_of_a_service_decide_nothing(code, text):
    for fail in (lambda said: failed_call(call_error("7", code, said, 7, 0), 60), partial(failed_connection, code)):
        error, neutral = fail(text), fail("NEUTRAL")
        assert (error.status, error.headers()) == (neutral.status, neutral.headers())
        assert error.text == neutral.text.replace("NEUTRAL", text)


@pytest.mark.parametrize("now", [7, 8])
def test_a_name_in_conflict_has_sent_nothing(now):
    pins = SimpleNamespace(_how_to_accept=lambda _: "accept it")
    conflict = NamePins.conflict_error(pins, "shop", NamePin(7, bytes(32)), NamePin(now, bytes(32)))
    error = failed_call(call_error("", conflict.code, str(conflict), None, 0))
    assert "may have run" not in error.text and "X-Should-Retry" not in error.headers()
