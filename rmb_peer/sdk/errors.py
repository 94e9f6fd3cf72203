"""The SDK's exceptions. Apart from these, the SDK raises only `ValueError`.

RmbSdkError
├── StoreUnavailable       Redis is unreachable or rejects the client
├── RelayUnavailable       (direct client) no relay or registry is reachable
├── OrderGap               messages are missing from an ordered list
└── CallError              a call failed; has a code, a message and a twin
    ├── NoAnswer           the call timed out
    │   └── NotTaken       no gateway dequeued the request
    ├── MessageExpired     102
    ├── UnknownTwin        103
    ├── BadAnswer          the response is malformed
    ├── RelayError         a relay reported a failure
    ├── GatewayError       the local gateway could not send the request
    └── RemoteError        the remote gateway or service returned an error

Handlers raise `ServiceError` to return an error to the caller, and `RetryLater` to get the request again.
"""

import math
from typing import ClassVar

from rmb_peer.protocol.causes import Cause, cause_of

EXPIRED = 102
UNKNOWN_TWIN = 103
"""The RMB error code for a destination twin that is not in the registry (spec rmb 5.9).

The constant above, `EXPIRED`, is the code for a message whose lifetime ran out.
"""

BAD_REQUEST = 400
NOT_FOUND = 404
TIMED_OUT = 408
TOO_LARGE = 413
BAD_ANSWER = 422
FAILED = 500
STOPPED = 503
TOOK_TOO_LONG = 504
"""The error code for a request that timed out in the service or in the local gateway.

Like the other codes from 400 up, it means the same as the HTTP status with that number.
"""


TEXT_CHARS_MAX = 4096
"""Maximum number of characters in the error message that a service sends to a caller."""

_REJECTED_BY_OTHER_RELAY = "remote relay rejected permanently: destination offline"
"""What the Rust relay reports for every rejection by the destination's relay, whatever its reason (spec rmb 6.8)."""


def _reduce(error: Exception) -> tuple[object, ...]:
    """Pickle an error without its constructor, whose parameters differ from `args`."""
    return _restore, (type(error), error.args), vars(error)


def _restore(kind: type[Exception], arguments: tuple[object, ...]) -> Exception:
    return kind.__new__(kind, *arguments)


class RmbSdkError(Exception):
    """The base class of the SDK's errors."""

    __reduce__ = _reduce


class StoreUnavailable(RmbSdkError):
    """Redis is unreachable or rejects the client. The message has the URL (without its password) and the reason.

    Attributes:
        reason: the cause of the failure.
        outcome: the last sentence of `reason`, if that says whether the request may have been sent.
        not_sent: true if the request of a call, stream or durable message is known not to have been stored.
    """

    def __init__(self, public_url: str, reason: str, *, not_sent: bool = False, outcome: str = "") -> None:
        self.outcome = outcome
        self.not_sent = not_sent
        self.reason = f"{reason.rstrip('.')}. {outcome}" if outcome else reason
        super().__init__(f"cannot use Redis at {public_url}: {self.reason}")


class RelayUnavailable(RmbSdkError):
    """The client cannot use any relay, or cannot use the twin registry. The message gives the reason."""


class OrderGap(RmbSdkError):
    """Messages are missing from an ordered list, or its sequence numbers do not continue from the previous message.

    Attributes:
        text: the reason.
        missed: the sequence numbers that the px cluster no longer retains; empty if that cluster was replaced or
            recovered.
    """

    def __init__(self, text: str, missed: range) -> None:
        self.text = text
        self.missed = missed
        super().__init__(text)


class CallError(RmbSdkError):
    """The base class of errors for a failed call.

    Attributes:
        code: the wire error code, or an equivalent HTTP status.
        text: the error message.
        twin: the twin that was called; `None` if the call had several and the error does not identify one.
            It is also `None` if a site was called by name and did not itself send the error.
        name: the site name that was called; `None` if a twin id was called.
        source: the error's origin: `<twin>` or `<twin>:<session>`, "0" for a relay, "" for the local gateway or this
            library.
        seconds: time until the error arrived; 0 if nothing arrived.
        uid: the message's id, for `rmb-peer where`, if it is known.
        cause: a fixed word to decide by, such as "offline"; "other" for a service's own error.
        may_have_run: false only if it is known that no handler got the request.
    """

    default_code: ClassVar[int] = FAILED
    uid: str | None = None
    cause: Cause = Cause.OTHER
    may_have_run: bool = True

    def __init__(
        self, text: str, *, code: int | None = None, twin: int | None = None, source: str = "", name: str | None = None
    ) -> None:
        self.code = self.default_code if code is None else code
        self.text = text
        self.twin = twin
        self.name = name
        self.source = source
        self.seconds = 0.0
        if self.cause is Cause.OTHER:  # the class does not imply one
            self.cause = cause_of(source, self.code, text)
        self.may_have_run = self.cause.may_have_run
        where = f"{name}: " if name else "" if twin is None else f"twin {twin}: "
        super().__init__(f"{where}{text} (code {self.code})")


class NoAnswer(CallError):
    """The call timed out without a response.

    The attributes below come from the local gateway's journal. They are `None` if it has no record of the request.

    Attributes:
        uid: the request's id, for `rmb-peer where` at either site.
        last_seen: the last known step: "taken" (by the local gateway), "read-by-relay", "stored-at-relay" or
            "stored-at-peer". After `send` it is the stage of the last receipt.
        last_seen_s: the Unix time of that step.
        explanation: the same as a sentence. If Redis is unreachable, it says that instead.
    """

    default_code = TIMED_OUT
    cause = Cause.NO_ANSWER
    last_seen: str | None = None
    last_seen_s: float | None = None
    explanation: str | None = None

    def __str__(self) -> str:
        text = super().__str__() + (f": {self.explanation}" if self.explanation else "")
        return text if self.uid is None else f"{text}; see `rmb-peer where {self.uid}`"


class NotTaken(NoAnswer):
    """No gateway dequeued the request in time. It has been removed from Redis and will not be sent."""

    cause = Cause.NOT_STARTED


class MessageExpired(CallError):
    """A call failed because the message's lifetime (TTL) ran out before it could be processed."""

    default_code = EXPIRED


class UnknownTwin(CallError):
    """The destination twin or site name is not in the registry."""

    default_code = UNKNOWN_TWIN


class BadAnswer(CallError):
    """The response is malformed."""

    default_code = BAD_ANSWER


class RelayError(CallError):
    """A relay reported that it could not deliver the request. That is not signed, so it proves nothing."""

    @property
    def advice(self) -> str | None:
        """What to check if the relay's text may hide the real cause, or `None`."""
        if self.text != _REJECTED_BY_OTHER_RELAY:
            return None
        return "if the site is online, its relay may need --federation-from for this site's relay"

    def __str__(self) -> str:
        plain = super().__str__()
        return f"{plain}; {self.advice}" if self.advice else plain


class GatewayError(CallError):
    """The local gateway could not send the request."""


class RemoteError(CallError):
    """The remote gateway rejected the request, or its service returned an error."""


class ServiceError(Exception):
    """An exception that a service's request handler raises to send an error code and message to the calling twin."""

    __reduce__ = _reduce

    def __init__(self, code: int, text: str) -> None:
        """Create the error.

        Args:
            code: 0 to 2**32 - 1; codes from 400 to 599 should have their HTTP meanings.
            text: the error message. It is truncated to 4,096 characters, and relays can read it in format 1.

        Raises:
            ValueError: the code is out of range, or the message cannot be encoded as UTF-8.
        """
        text.encode()
        if not 0 <= code < 2**32:
            raise ValueError(f"an error code is a number from 0 to {2**32 - 1}, not {code}")
        self.code = code
        self.text = text[:TEXT_CHARS_MAX]
        super().__init__(f"{code}: {self.text}")


class RetryLater(Exception):
    """An exception that a handler raises to get its request again later, until the request expires."""

    __reduce__ = _reduce

    def __init__(self, reason: str = "", *, delay_s: float | None = None) -> None:
        """Create the exception.

        Args:
            reason: shown to operators. It can also reach the caller, like the text of an error.
            delay_s: the time until the next attempt. By default, it grows with each attempt.

        Raises:
            ValueError: the delay is negative or not finite.
        """
        if delay_s is not None and not 0 <= delay_s < math.inf:
            raise ValueError(f"a delay is a number of seconds from 0 up, not {delay_s}")
        self.reason = str(reason)[:TEXT_CHARS_MAX].encode(errors="replace").decode()
        self.delay_s = delay_s
        super().__init__(self.reason)


def call_error(
    source: str, code: int, text: str, twin: int | None, seconds: float, name: str | None = None
) -> CallError:
    """Create the `CallError` subclass that matches an error response.

    Args:
        source: the error's origin, see `CallError`.
        code: the received error code.
        text: the received error message.
        twin: the twin that was called, if known.
        seconds: time until the error arrived.
        name: the site name that was called, if any.
    """
    kind: type[CallError]
    if code == UNKNOWN_TWIN and source == "":
        kind = UnknownTwin
    elif code == TOOK_TOO_LONG and source == "":  # the local gateway's timeout error
        kind = NoAnswer
    elif code == EXPIRED:
        kind = MessageExpired
    else:
        kind = {"": GatewayError, "0": RelayError}.get(source, RemoteError)
    error = kind(text, code=code, twin=twin, source=source, name=name)
    error.seconds = seconds
    return error
