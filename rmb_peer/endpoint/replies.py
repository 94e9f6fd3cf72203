"""Sends the responses and errors for an endpoint's received requests, within limits on how many may be unsent."""

import logging
from collections import Counter
from collections.abc import Callable

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.drafts import Draft
from rmb_peer.endpoint.format_1 import Format1Rules
from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.protocol.envelope import error_reply, source_of
from rmb_peer.protocol.errors import NotAllowed, PeerError, PeerSideFailure, RmbError
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.logs import event, get_logger

TOO_MANY = 429
"""The error code for overload, as in HTTP."""

ERROR_WITHHELD = "error withheld"
"""Name of the counter of rejected requests to which no error response was sent.

No error is sent if an attacker could reuse the format 1 signature of that error for a forged message.
"""

_LOG = get_logger("gateway")


class Replies:
    """The sender of an endpoint's responses and errors.

    Attributes:
        responses: limits and counts the responses that no relay has accepted yet.
        denial_listeners: called with each authenticated request that the access rules have denied.
    """

    def __init__(
        self,
        send: Callable[[Draft], None],
        format_1: Format1Rules,
        journal: Journal,
        counts: Counter[str],
        *,
        responses: InFlightLimit,
        errors: InFlightLimit,
    ) -> None:
        """`counts` gets the rejections, and the replies that were not sent. `errors` limits the unsent errors."""
        self.responses = responses
        self.denial_listeners: list[Callable[[Envelope], None]] = []
        self._errors = errors
        self._send = send
        self._format_1 = format_1
        self._journal = journal
        self._counts = counts

    def respond(self, answer: Answer, request: Envelope) -> None:
        """Send a handler's response, or error 429 if too many responses are unsent."""
        if not self._send_back(answer.envelope(request), self.responses):
            self.reject(ErrorAnswer(TOO_MANY, "too many responses are waiting to be sent: try again later"), request)

    def reject(self, error: PeerError, about: Envelope | None, *, verified: bool = True) -> None:
        """Count a rejected message and, if it is a request, send an error response; see `Endpoint.refuse`."""
        self._counts[type(error).__name__] += 1
        event(_LOG, logging.DEBUG, "refused", uid=about.uid if about else None, code=error.code, reason=str(error))
        if about is None:
            return
        called = {"command": about.request.command} if about.request.command else {}
        self._journal.note(
            about.uid, "refused", source=str(source_of(about)), code=error.code, why=str(error), **called
        )
        if about.WhichOneof("message") != "request" or not about.source.twin:
            return
        if verified and isinstance(error, NotAllowed):
            for tell in self.denial_listeners:
                tell(about)
        if not self._format_1.may_reject(about, verified=verified):
            self._counts[ERROR_WITHHELD] += 1
            return
        reply = error_reply(about, error.code, str(error))
        if not self._send_back(reply, self._errors, any_format=not about.epoch):
            self._counts["answer dropped"] += 1

    def fail(self, arrival: Arrival, error: BaseException, *, verified: bool = True) -> None:
        """Report the `error` that a handler raised for a received message, then acknowledge the message to the relay.

        An `RmbError` is sent to the remote caller. Any other exception is logged, and the caller gets a generic error.
        """
        if isinstance(error, PeerError):
            reason = error
        elif isinstance(error, RmbError):
            reason = ErrorAnswer(error.code, str(error))
        else:
            reason = PeerSideFailure("the request could not be handled")
            about = {"fields": {"uid": arrival.envelope.uid, "source": str(arrival.source), "kind": arrival.kind}}
            _LOG.error("a handler failed", exc_info=error, extra=about)
        self.reject(reason, arrival.envelope, verified=verified)
        arrival.settle()

    def _send_back(self, envelope: Envelope, left: InFlightLimit, *, any_format: bool = False) -> bool:
        """Send a response or error to a caller; return false, without sending, if too many are still unsent.

        `left` limits the number and bytes of unsent responses. `any_format` lets the rejection of a format 1 message
        use format 1, even if the caller is known to support format 2.
        """
        size_bytes = envelope.ByteSize()
        caller = envelope.destination.twin
        if not left.enter(size_bytes, sender=caller):
            return False
        in_flight = True

        def leave(_: object) -> None:
            nonlocal in_flight
            if in_flight:
                left.leave(size_bytes, sender=caller)
            in_flight = False

        def failed(error: RmbError) -> None:
            leave(error)
            self._counts["answer not sent"] += 1
            event(_LOG, logging.DEBUG, "a response could not be sent", uid=envelope.uid, reason=str(error))

        self._send(Draft(envelope, arrived=leave, failed=failed, postponed=leave, any_format=any_format))
        return True
