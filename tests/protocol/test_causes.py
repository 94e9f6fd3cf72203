"""The texts that our programs send have the causes that their receivers rely on."""

import pickle

import pytest

from relay import routing_rules
from relay.federation.outbound.post_responses import REJECTED
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.gateway.receiving.incoming_openings import _STOPPED
from rmb_peer.protocol import errors
from rmb_peer.protocol.causes import OFFLINE, Cause, cause_of, handlers_error
from rmb_peer.queues.lists.no_worker import NO_WORKER, NO_WORKER_TEXT
from rmb_peer.sdk.errors import call_error


def sent(error):
    return error.code, str(error)


OF_SITES = [
    (NO_WORKER, NO_WORKER_TEXT.format("a.b"), "no-worker", False),
    (*_STOPPED, "not-started", False),
    (102, "request expired before the service took it", "not-started", False),
    (502, "the host name of the HTTP service cannot be resolved; the request was not sent", "not-started", False),
]


@pytest.mark.parametrize(
    ("source", "code", "text", "cause", "may_have_run"),
    [
        *(("7", *row) for row in OF_SITES),
        ("7", *sent(errors.MessageExpired()), "expired", True),
        ("0", 0, routing_rules.OFFLINE.text, "offline", False),
        ("0", 0, REJECTED + routing_rules.OFFLINE.text, "offline", False),
        ("0", 0, routing_rules.EXPIRED.text, "expired", True),
        ("", *sent(errors.UnknownDestination(7)), "unknown-twin", False),
        ("", *sent(errors.DestinationDeleted(7)), "deleted-twin", False),
        ("", *sent(errors.NoAnswer(7, 5)), "no-answer", True),
        ("", *sent(errors.BadRequest("no such field")), "rejected", False),
        ("", *sent(errors.MessageTooLarge("too large")), "rejected", False),
        ("7", 400, "no such field", "other", True),
        ("", 500, f"given up; last error: {OFFLINE}", "other", True),
    ],
)
def test_the_cause_of_a_failed_call_survives_pickling(source, code, text, cause, may_have_run):
    error = pickle.loads(pickle.dumps(call_error(source, code, text, 7, 0)))
    assert (error.cause, error.may_have_run, error.text) == (cause, may_have_run, text)


@pytest.mark.parametrize(("code", "text"), [row[:2] for row in OF_SITES])
def test_a_service_that_quotes_an_error_does_not_take_its_cause(code, text):
    quoted = [
        (500, text),
        (code, f"order saved, but {text}"),
        (code, f"{text}; order saved"),
        handlers_error(code, text),
    ]
    assert {cause_of("7", *error) for error in quoted} == {Cause.OTHER}


def test_only_a_relay_can_report_that_a_site_is_offline():
    assert errors.RefusedByRelay(0, OFFLINE).cause is ErrorAnswer(0, OFFLINE, from_relay=True).cause is Cause.OFFLINE
    assert ErrorAnswer(0, OFFLINE).cause is Cause.OTHER
