"""RPC requests and responses, and the matching of responses to a call. No I/O."""

import copy
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from rmb_peer.protocol.errors import CommandRefused
from rmb_peer.protocol.groups import is_marked_group
from rmb_peer.protocol.names import NEED_WORKER, check_command
from rmb_peer.protocol.site_names import names_a_site
from rmb_peer.protocol.trace_context import traceparent_of
from rmb_peer.queues.codec.json_fields import U32_MAX
from rmb_peer.queues.codec.program_side import request_json
from rmb_peer.sdk.errors import BadAnswer, CallError, NoAnswer, NotTaken, call_error
from rmb_peer.sdk.payloads import Payload, decode_json, encode

TIMEOUT_S_DEFAULT = 60.0
TIMEOUT_S_MAX = 1800.0
"""Maximum call timeout: the longest lifetime that gateways give a message (spec rmb 5.2)."""

DESTINATIONS_MAX = 1000
"""Maximum number of twins that one call may be addressed to.

Calls are not meant for large broadcasts. The limit is an estimate.
"""

_EMPTY = Payload(b"")


@dataclass(frozen=True, slots=True)
class Answer:
    """A successful response to a call.

    Attributes:
        twin: the responding twin's id.
        source: the responder's address, `<twin>` or `<twin>:<session>`.
        command: the command that was called.
        payload: the response bytes.
        schema: the payload's content type, if the service set one.
        seconds: the call's latency.
        traceparent: the W3C trace context that the service returned, see `Call`.
        name: the site name that was called, or else the responder's own name if it is known.
        more: whether this is a part of a streamed response that has not ended yet.
    """

    twin: int
    source: str
    command: str
    payload: bytes
    schema: str | None
    seconds: float
    traceparent: str | None = None
    name: str | None = None
    more: bool = False

    def json(self) -> Any:
        """Decode the payload as JSON. An empty payload is `None`.

        Raises:
            ValueError: the payload is not JSON.
        """
        return decode_json(self.payload)

    def text(self) -> str:
        """Decode the payload as UTF-8.

        Raises:
            UnicodeDecodeError: the payload is not UTF-8.
        """
        return self.payload.decode()


Outcome = Answer | CallError
"""The result of a call to one twin: a response or an error."""


class Call:
    """An RPC request to one or more twins.

    A single `Call` to several twins takes less space than a separate `Call` for each. However, an error from a gateway
    or relay then does not say which twin it concerns.
    """

    __slots__ = ("command", "compress", "payload", "session", "sign", "tag", "traceparent", "twins", "unordered")

    def __init__(
        self,
        twin: int | str | Sequence[int | str],
        command: str,
        payload: object = _EMPTY,
        *,
        tag: str | None = None,
        session: str | None = None,
        traceparent: str | None = None,
        sign: bool = False,
        compress: bool = False,
        unordered: bool = False,
        need_worker: bool = False,
    ) -> None:
        """Create and validate the request.

        Args:
            twin: one or more twin ids or site names, such as 7 or "lisbon".
            command: the command name, such as "zos.system.version".
            payload: bytes, a `Payload`, or a JSON-serialisable value.
            tag: the request's tag; "fail-fast" tells relays not to store it for an offline twin.
            session: the destination session; only a direct client can address one (spec rmb 5.2).
            traceparent: the W3C trace context; defaults to the current span if OpenTelemetry is installed.
            sign: attach a signature that third parties can verify (docs/operations/key-management.md).
            compress: compress the request and its response if both sides support it; see SECURITY.md for the risk.
            unordered: let later messages overtake the request and its response while they are being transferred.
            need_worker: add the tag "need-worker": fail with error 404 within 2 s if the command has no worker.

        Raises:
            ValueError: an argument is invalid.
        """
        twins = (twin,) if isinstance(twin, int | str) else tuple(dict.fromkeys(twin))
        if not 1 <= len(twins) <= DESTINATIONS_MAX:
            raise ValueError(f"{len(twins)} destinations: a request has 1 to {DESTINATIONS_MAX}")
        for number in () if len(twins) == 1 and is_marked_group(twins[0]) else twins:
            if (type(number) is not int or not 1 <= number <= U32_MAX) and not names_a_site(number):
                raise ValueError(
                    f"{number!r} is not a twin id: expected a number from 1 to {U32_MAX}, or a site name in lower case"
                )
        try:
            check_command(command)
        except CommandRefused as error:
            raise ValueError(str(error)) from None
        for text in (tag, session):
            (text or "").encode()  # a UnicodeEncodeError is a ValueError
        self.twins = twins
        self.command = command
        self.payload = encode(payload)
        self.tag = ",".join(filter(None, (tag, NEED_WORKER))) if need_worker else tag
        self.sign = sign
        self.compress = compress
        self.unordered = unordered
        self.session = session
        self.traceparent = traceparent_of(traceparent)

    def parts(self) -> "list[Call]":
        """Split the call into one for all its twin ids and one for each site name.

        A response identifies its twin by id, so only a call of its own can attribute it to a name.
        """
        names: list[tuple[int | str, ...]] = [(twin,) for twin in self.twins if isinstance(twin, str)]
        if not names:
            return [self]
        parts = []
        for twins in [tuple(twin for twin in self.twins if isinstance(twin, int)), *names]:
            if twins:
                parts.append(copy.copy(self))
                parts[-1].twins = twins
        return parts

    @classmethod
    def each(
        cls,
        twins: Iterable[int | str],
        commands: str | Sequence[str],
        payload: object = _EMPTY,
        *,
        tag: str | None = None,
    ) -> "list[Call]":
        """Create one call for each combination of twin and command, ordered by twin and then by command.

        Raises:
            ValueError: an argument is invalid.
        """
        names = [commands] if isinstance(commands, str) else commands
        ready = encode(payload)
        return [cls(twin, name, ready, tag=tag) for twin in twins for name in names]


class ResponseTracker:
    """A tracker of the responses that are still outstanding for a call, one per destination twin.

    Attributes:
        call: one of the results of `Call.parts`.
        name: the site name that is called; `None` for a call to twin ids.
    """

    def __init__(self, call: Call) -> None:
        self.call = call
        self.name = call.twins[0] if isinstance(call.twins[0], str) else None
        self._outstanding = dict.fromkeys(twin if isinstance(twin, int) else 0 for twin in call.twins)
        self._unattributed_errors = 0

    @property
    def missing(self) -> int:
        """The number of responses that are still outstanding."""
        return len(self._outstanding) - self._unattributed_errors

    def heard(
        self,
        source: str,
        payload: bytes,
        schema: str | None,
        error: tuple[int, str] | None,
        seconds: float,
        about: int | None = None,
        traceparent: str | None = None,
        source_name: str | None = None,
    ) -> Outcome | None:
        """Record a response to the call, and return it as an `Answer` or a `CallError`.

        Return `None` if it is a duplicate or from an unexpected twin.

        Args:
            source: the responder, `<twin>` or `<twin>:<session>`; "0" is a relay, "" the local gateway.
            payload, schema: the response's payload and content type.
            error: the error code and message, or `None`.
            seconds: time since the request was sent.
            about: the called twin that an error refers to, if the error was generated locally.
            traceparent: the response's W3C trace context.
            source_name: the responder's site name, if known.
        """
        number = source.partition(":")[0]
        twin = int(number) if number.isascii() and number.isdigit() and len(number) <= 10 else 0
        if about is not None:
            twin = about
        elif twin == 0 and len(self._outstanding) == 1:
            twin = next(iter(self._outstanding))
        if self.name is not None and self._outstanding:  # the gateway has checked that the site of this name responds
            self._outstanding.clear()
        elif twin in self._outstanding:
            del self._outstanding[twin]
        elif twin or error is None or self.missing <= 0:
            return None
        else:
            self._unattributed_errors += 1
        if error is not None:
            return call_error(source, *error, twin or None, seconds, self.name)
        return Answer(twin, source, self.call.command, payload, schema, seconds, traceparent, self.name or source_name)

    def unreadable(self, reason: str) -> CallError:
        """Record a response that could not be parsed, and return a `BadAnswer` error for it.

        It counts as one of the expected responses. The error names a twin only if just that twin had not yet responded.
        """
        twin = next(iter(self._outstanding)) if len(self._outstanding) == 1 else None
        if twin is None:
            self._unattributed_errors += 1
        else:
            del self._outstanding[twin]
        return BadAnswer(f"malformed response from the gateway: {reason}", twin=twin or None, name=self.name)

    def overdue(self, timeout_s: float, taken: bool) -> list[NoAnswer]:
        """Return a timeout error for each outstanding response.

        Args:
            timeout_s: the timeout that elapsed.
            taken: whether a gateway dequeued the request.
        """
        kind = NoAnswer if taken else NotTaken
        text = f"no answer within {timeout_s:g} s" if taken else "no gateway took the request; is one running?"
        twins: list[int | None] = list(self._outstanding)
        if self._unattributed_errors:  # it is unknown which twins those errors referred to
            twins = [None] * self.missing
        return [kind(text, twin=twin or None, name=self.name) for twin in twins]


def request_entry(
    call: Call,
    reference: str,
    reply_list: str,
    timeout_s: float,
    traceparent: str | None,
    *,
    stream: bool = False,
    now_s: int = 0,
) -> bytes:
    """Serialise a call for the gateway's input list."""
    return request_json(
        reference=reference,
        command=call.command,
        expiration_s=int(timeout_s) + 1,  # round up, so that it outlives the timeout
        payload=call.payload.data,
        tags=call.tag,
        sign=call.sign,
        compress=call.compress,
        unordered=call.unordered,
        destinations=list(call.twins),
        reply_list=reply_list,
        schema=call.payload.schema,
        traceparent=traceparent,
        stream=stream,
        now_s=now_s,
    )


def check_timeout(timeout_s: float) -> float:
    """Validate and return a call timeout.

    Raises:
        ValueError: the timeout is not positive, or exceeds `TIMEOUT_S_MAX`.
    """
    if not 0 < timeout_s <= TIMEOUT_S_MAX:  # false for nan, too
        raise ValueError(f"a timeout is a number of seconds above 0 and at most {TIMEOUT_S_MAX:g}, not {timeout_s:g}")
    return timeout_s
