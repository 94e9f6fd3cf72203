"""Tracking of in-flight calls, and the call methods shared by `Client` and `DirectClient`."""

import asyncio
import contextlib
import os
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Self

from rmb_peer.protocol.groups import is_marked_group
from rmb_peer.queues.codec.durable_fields import Stage
from rmb_peer.sdk.calls import TIMEOUT_S_DEFAULT, Answer, Call, Outcome, ResponseTracker, check_timeout
from rmb_peer.sdk.durable import KEEP_S_DEFAULT, DurableMessage, Receipt
from rmb_peer.sdk.errors import CallError, NoAnswer, StoreUnavailable
from rmb_peer.sdk.payloads import Payload
from rmb_peer.sdk.tracing import Span, begin_call

CALLS_MAX = 10_000
"""Maximum number of in-flight calls per client.

It equals the capacity of the Redis list on which a client receives its responses (`queues/keys.py`).
"""

EMPTY = Payload(b"")

Progress = Callable[[Outcome, int, int], None]
"""A callback that is called as each response or error of a batch of calls arrives.

It gets that response or error, the number received so far, and the total expected.
"""


@dataclass(slots=True, eq=False)
class PendingCall:
    """An in-flight call that is waiting for responses.

    Attributes:
        awaited: tracks the outstanding responses.
        arrived: the queue of received responses and errors, at most one per destination. If a `StoreUnavailable` is
            queued instead, it is raised in the caller.
        began_s: start time in monotonic seconds.
        timeout_s: the call's timeout.
        span: the OpenTelemetry span, which ends with the last response or when the call is abandoned.
        now_s: the `now` of its request to a gateway.
        waited_s: the part of the timeout that passed while it waited for the gateway to start.
    """

    awaited: ResponseTracker
    arrived: "asyncio.Queue[Outcome | StoreUnavailable]"
    began_s: float
    timeout_s: float
    span: Span
    now_s: int = 0
    waited_s: float = 0.0

    def heard(
        self,
        source: str,
        payload: bytes,
        schema: str | None,
        error: tuple[int, str] | None,
        about: int | None = None,
        traceparent: str | None = None,
        source_name: str | None = None,
    ) -> None:
        """Queue a response for the caller as an `Answer` or `CallError`, unless it is a duplicate or unexpected.

        `source` is the responder, `schema` the payload's content type, `error` the code and message of a failure,
        `about` the twin that a locally generated error refers to, and `traceparent` the W3C trace context.
        `source_name` is the responder's site name.
        """
        seconds = time.monotonic() - self.began_s
        outcome = self.awaited.heard(source, payload, schema, error, seconds, about, traceparent, source_name)
        if error is not None:
            self.span.failed(*error)
        if self.awaited.missing <= 0:
            self.span.end()
        if outcome is not None:
            self.arrived.put_nowait(outcome)


class Caller(ABC):
    """The base class of RPC clients, which provides `call` and `call_many`.

    Both are built on the method `outcomes`, which sends calls and yields their responses and errors.
    """

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def call(
        self,
        twin: int | str,
        command: str,
        payload: object = EMPTY,
        *,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        tag: str | None = None,
        compress: bool = False,
        unordered: bool = False,
        need_worker: bool = False,
        traceparent: str | None = None,
    ) -> Answer:
        """Send a request to one twin and return its response.

        Args:
            twin: the destination's twin id or site name.
            command: the command name, such as "zos.system.version".
            payload: bytes, a `Payload`, or a JSON-serialisable value.
            timeout_s: the call's timeout, which is also the request's lifetime.
            tag: see `Call`.
            compress: see `Call`.
            unordered: see `Call`.
            need_worker: see `Call`.
            traceparent: see `Call`.

        Raises:
            CallError: the call failed; the subclass gives the cause.
            StoreUnavailable: Redis is unavailable.
            ValueError: an argument is invalid.
        """
        call = Call(
            twin,
            command,
            payload,
            tag=tag,
            compress=compress,
            unordered=unordered,
            need_worker=need_worker,
            traceparent=traceparent,
        )
        (outcome,) = await self.call_many([call], timeout_s=timeout_s)
        if isinstance(outcome, CallError):
            raise outcome
        return outcome

    async def call_many(
        self, calls: Sequence[Call], *, timeout_s: float = TIMEOUT_S_DEFAULT, progress: Progress | None = None
    ) -> list[Outcome]:
        """Send several calls concurrently, and wait until each called twin has produced a response or an error.

        Args:
            calls: the requests; `Call.each` creates one per twin and command.
            timeout_s: the timeout for the whole batch.
            progress: called with each response or error, the number received so far, and the total expected.

        Returns:
            one response or error per twin of each call, in arrival order. Call errors are returned, not raised.

        Raises:
            StoreUnavailable: Redis is unavailable.
            ValueError: there are too many calls, or the timeout is invalid.
        """
        total = sum(len(call.twins) for call in calls)
        results: list[Outcome] = []
        async with contextlib.aclosing(self.outcomes(calls, timeout_s=timeout_s)) as outcomes:
            async for outcome in outcomes:
                results.append(outcome)
                if progress is not None:
                    progress(outcome, len(results), total)
        return results

    async def send(
        self,
        twin: int | str,
        command: str,
        payload: object = EMPTY,
        *,
        keep_s: float = KEEP_S_DEFAULT,
        key: str | None = None,
        wait: Stage = "accepted",
        timeout_s: float = TIMEOUT_S_DEFAULT,
        tag: str | None = None,
        ordering_key: str | None = None,
        traceparent: str | None = None,
        not_before: datetime | None = None,
        replace: bool = False,
        supersede: bool = False,
        file: str | os.PathLike[str] | None = None,
    ) -> Receipt:
        """Send a durable one-way message, which waits for an offline site (docs/guides/durable-messages.md).

        A timeout or cancellation ends only the wait: a message that the gateway has accepted is still delivered.

        Args:
            twin: as in `call`.
            command: as in `call`.
            payload: as in `call`.
            tag: as in `call`.
            traceparent: as in `call`.
            keep_s: how long the message may wait, at most 30 days. After that it becomes a dead letter.
            key: an idempotency key; the site gets one message per key, so that sending again is safe.
            ordering_key: the message keeps its order only with those that have the same one, and waits only for them.
            not_before: a time with a zone, within `keep_s`. The message travels at once, and waits at the site until
                the site's clock has reached this time.
            supersede: cancel the earlier messages with this key, and run even if one of them has run. Only an exact
                repeat of the last version is a duplicate. The handler sees the key with a suffix for each version.
            replace: take the place of the waiting message with this key and command, if there is one. If a worker has
                had that, this message fails with error 409 after "accepted", and becomes a dead letter.
            file: the path of a file of any size. A copy travels with the message, whose payload then has at most
                64 KiB. The handler finds it at `Request.file`.
            wait: the stage to wait for; see `Receipt`.
            timeout_s: how long to wait for that stage. With `file`, it begins after the copy, and grows by 1 s per
                10 MB, in which the gateway hashes the file.

        Raises:
            NotTaken: no gateway is running; the message was not sent.
            NoAnswer: the stage was not reached in time. If the error has a `uid`, the message was accepted.
            CallError: the message was rejected or has failed; the subclass gives the cause. After error 429 in place
                of "accepted", the gateway keeps no dead letter: send the message again later.
            StoreUnavailable: Redis is unavailable; the text says whether the message may have been sent.
            ValueError: an argument is invalid, `file` cannot be read, or this is a `DirectClient`, which cannot store
                messages.
        """
        call = Call(twin, command, payload, tag=tag, traceparent=traceparent)
        message = DurableMessage(
            call,
            keep_s=keep_s,
            key=key,
            wait=wait,
            ordering_key=ordering_key,
            not_before=not_before,
            replace=replace,
            supersede=supersede,
            file=file,
        )
        return await self.send_message(message, timeout_s=timeout_s)

    async def send_message(self, message: DurableMessage, *, timeout_s: float = TIMEOUT_S_DEFAULT) -> Receipt:
        """Send a prepared message like `send`. The caller can read its progress afterwards, also after cancellation."""
        raise ValueError("a durable message needs a gateway, whose Redis stores it: use Client, or `call` instead")

    @abstractmethod
    def outcomes(self, calls: Sequence[Call], *, timeout_s: float = TIMEOUT_S_DEFAULT) -> AsyncGenerator[Outcome, None]:
        """Send several calls and yield each twin's response or error as it arrives.

        Closing the iterator stops waiting for the remaining responses.

        Raises:
            StoreUnavailable: Redis is unavailable.
            ValueError: there are too many calls, or the timeout is invalid.
        """

    @abstractmethod
    async def close(self) -> None:
        """Close the client and release its resources. Safe to call more than once."""


class BaseLoopClient(Caller):
    """The base class of RPC clients that are bound to one event loop. It tracks pending calls and their timeouts."""

    def __init__(self) -> None:
        self._pending: dict[str, PendingCall] = {}

    async def outcomes(
        self, calls: Sequence[Call], *, timeout_s: float = TIMEOUT_S_DEFAULT
    ) -> AsyncGenerator[Outcome, None]:
        check_timeout(timeout_s)
        if any(is_marked_group(call.twins[0]) for call in calls):
            raise ValueError("to call a group, pass the result of `Client.members` to `Call`, and use `call_many`")
        calls = [part for call in calls for part in call.parts()]
        if len(self._pending) + len(calls) > CALLS_MAX:
            raise ValueError(f"more than {CALLS_MAX} calls at the same time")
        if not calls:
            return
        begin_s = time.monotonic()
        arrived: asyncio.Queue[Outcome | StoreUnavailable] = asyncio.Queue()
        requests = {
            uuid.uuid4().hex: PendingCall(ResponseTracker(call), arrived, begin_s, timeout_s, begin_call(call))
            for call in calls
        }
        missing = sum(len(call.twins) for call in calls)
        named = [pending for pending in requests.values() if pending.awaited.name is not None]
        self._pending |= requests
        try:
            await self._send(requests)
            with contextlib.suppress(TimeoutError):
                while missing:
                    async with asyncio.timeout(begin_s + timeout_s - time.monotonic()):
                        outcome = await (self._next_for_names(named) if named else arrived.get())
                    missing -= 1
                    yield _outcome_or_raise(outcome)
        finally:
            unanswered = {name: pending for name, pending in requests.items() if pending.awaited.missing > 0}
            try:
                not_taken = await self._withdraw(unanswered) if unanswered else frozenset[str]()
            finally:
                for reference, pending in requests.items():
                    pending.span.end()
                    del self._pending[reference]
        while not arrived.empty():  # outcomes that arrived at the deadline
            yield _outcome_or_raise(arrived.get_nowait())
        if not unanswered:
            return
        overdue = {name: one.awaited.overdue(timeout_s, name not in not_taken) for name, one in unanswered.items()}
        if sent := {name: errors for name, errors in overdue.items() if errors and name not in not_taken}:
            await self._explain(sent, begin_s)
        for errors in overdue.values():
            for error in errors:
                yield error

    async def _next_for_names(self, named: Sequence[PendingCall]) -> Outcome | StoreUnavailable:
        """Wait for the next outcome of a batch of calls, of which those in `named` go to site names."""
        return await named[0].arrived.get()

    async def _explain(self, errors: Mapping[str, Sequence[NoAnswer]], began_s: float) -> None:
        """Add to timeout errors, keyed by correlation id, where their requests were last seen, if that is known."""

    @abstractmethod
    async def _send(self, requests: Mapping[str, PendingCall]) -> None:
        """Send the requests, which are keyed by their correlation ids."""

    @abstractmethod
    async def _withdraw(self, unanswered: Mapping[str, PendingCall]) -> frozenset[str]:
        """Try to remove timed-out or cancelled requests before they are sent, and return the ids of those removed."""


def _outcome_or_raise(arrived: Outcome | StoreUnavailable) -> Outcome:
    if isinstance(arrived, StoreUnavailable):
        raise arrived
    return arrived
