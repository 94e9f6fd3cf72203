"""The requests that a subscriber has in flight to one peer for one stream, and the order of their responses."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from rmb_peer.bridges.core.pacing import SMALL_BYTES, Pacing
from rmb_peer.bridges.core.requests import ANSWER_BYTES, MessagesRequest, Reply
from rmb_peer.bridges.messages.receive_window import ReceiveWindow, Slot
from rmb_peer.protocol.compression import link_gains

GROWTH_MAX = 3
"""Most requests to send after one response, so that a burst of responses does not fill the link with requests."""

TIMEOUT_S_MAX = 900.0
"""Longest time that a subscriber waits for a response, however slow the link is."""


@dataclass(eq=False)
class _Request:
    """A request in flight, with the memory reserved for its response and that response's expected size on the wire."""

    response: "asyncio.Task[Reply]"
    slot: Slot
    wire_bytes: int
    sent_s: float


class RequestPipeline:
    """Keeps several requests for one stream's messages in flight to a peer, and returns the responses in order.

    That is the order in which the peer made the responses. `Pacing` decides how many requests are sent.

    Attributes:
        plain_bytes: the decompressed size of the latest response, which is the guess for the next one.
        waited_s: the time between sending the request and taking its response, for the latest response.
    """

    def __init__(
        self,
        ask: Callable[[bytes, float], Awaitable[bytes]],
        window: ReceiveWindow,
        plain_bytes: int,
        timeout_s: float,
    ) -> None:
        """Set up the sending of overlapping requests for a stream's messages to one peer.

        `ask(payload, timeout_s)` sends a request and returns its response. `window` limits the buffered response bytes.
        The argument `timeout_s` is the minimum timeout of a request.
        """
        self._ask = ask
        self._window = window
        self._timeout_s = timeout_s
        self.plain_bytes = plain_bytes
        self.waited_s = 0.0
        self._pacing = Pacing(window.path)
        self._clock = asyncio.get_running_loop().time
        self._requests: list[_Request] = []
        self._taken: Slot | None = None
        self._turn = self._wire_bytes = 0
        self._has_backlog = True

    async def ensure_one(self, question: MessagesRequest) -> None:
        """Make sure that at least one request is in flight.

        First free the buffer space of the response that `take` last returned. Then, if no request is in flight, wait
        for buffer space and send `question`.
        """
        if self._taken is not None:
            self._taken.release()
        if not self._requests:
            slot = await self._window.reserve(self.plain_bytes if self._has_backlog else 0)
            self._send(question, self._bytes_max(is_spare=False), slot)

    def fill(self, question: MessagesRequest, least: int) -> None:
        """Send copies of the request `question` until at least `least` requests are in flight.

        Send more if the recent rate of responses needs them. Stop early if there is no buffer space for another
        response.
        """
        wanted = self._pacing.requests(self._clock(), has_backlog=self._has_backlog)
        wanted = min(wanted, len(self._requests) + GROWTH_MAX)
        while len(self._requests) < max(least, wanted):
            is_extra = len(self._requests) >= least
            bytes_max = self._bytes_max(is_spare=is_extra and not self._has_backlog)
            expected_bytes = max(bytes_max, self.plain_bytes) if is_extra or self._has_backlog else 0
            if (slot := self._window.try_reserve(expected_bytes)) is None:
                return
            self._send(question, bytes_max, slot)

    def _bytes_max(self, *, is_spare: bool) -> int:
        """Return the maximum decompressed size, in bytes, to request for the next response.

        `is_spare` means that the request only waits for messages that have not been published yet.
        """
        if not self._turn:  # nothing is known about the flow yet
            return max(SMALL_BYTES, self._pacing.wire_bytes)
        return min(ANSWER_BYTES, max(SMALL_BYTES, 4 * self.plain_bytes)) if is_spare else ANSWER_BYTES

    def _send(self, question: MessagesRequest, bytes_max: int, slot: Slot) -> None:
        pacing = self._pacing
        path = self._window.path
        zstd = question.zstd and link_gains(path.bytes_per_s)
        question = replace(question, bytes_max=bytes_max, gap_s=pacing.gap_s, zstd=zstd, wire_bytes=pacing.wire_bytes)
        wire_bytes = max(question.wire_bytes, self._wire_bytes)  # a single message may be larger
        ahead_bytes = max(path.in_flight_bytes, sum(one.wire_bytes for one in self._requests))
        least_s = self._timeout_s * (1.5 if self._has_backlog else 1)  # the link may be slower than is known yet
        timeout_s = min(max(least_s, question.wait_s + pacing.transit_s(ahead_bytes + wire_bytes)), TIMEOUT_S_MAX)
        exchange = self._exchange(question, slot, wire_bytes if self._has_backlog else 0, timeout_s)
        self._requests.append(_Request(asyncio.create_task(exchange), slot, wire_bytes, self._clock()))

    async def _exchange(self, question: MessagesRequest, slot: Slot, wire_bytes: int, timeout_s: float) -> Reply:
        """Send one request for stream messages, and return the parsed response.

        Update the bandwidth and round-trip estimates from its timing. Count the response's size against the peer's
        memory limit, in the reservation `slot`.
        """
        path = self._window.path
        transfer = path.start(wire_bytes, self._clock())
        try:
            data = await self._ask(question.to_bytes(), timeout_s)
            reply = Reply.from_bytes(data)
        except BaseException:
            path.abandon(transfer)
            raise
        now_s = self._clock()
        started_s = transfer.started_s + reply.held_s
        if started_s < now_s and reply.turn:
            path.finish(transfer._replace(started_s=started_s), now_s, len(data))
            self._pacing.measured(now_s - started_s)
        else:
            path.abandon(transfer)
        self.plain_bytes = max(len(data), reply.unpacked_bytes(question))
        self._wire_bytes = len(data)
        if reply.count:
            self._pacing.arrived(now_s)
        slot.fill(self.plain_bytes)
        return reply

    async def wait(self, timeout_s: float | None, *others: "asyncio.Task[None]") -> bool:
        """Wait for the next response or one of the tasks `others`; return false if `timeout_s` passes first."""
        until_s = None if timeout_s is None else self._clock() + timeout_s
        while not self.is_ready and not any(one.done() for one in others):
            waiting = [one.response for one in self._requests if not one.response.done()]
            left_s = None if until_s is None else until_s - self._clock()
            if not (await asyncio.wait([*waiting, *others], timeout=left_s, return_when=asyncio.FIRST_COMPLETED))[0]:
                return False
        return True

    @property
    def is_ready(self) -> bool:
        """Whether the next response or its error has arrived, so that `take` would not wait."""
        return self._next() is not None

    def _next(self) -> _Request | None:
        """Return the finished request whose response comes next.

        On a direct link, requests can overtake each other, so the peer numbers its responses. If it does not, or if a
        request has failed, the order of the requests applies.
        """
        for one in self._requests:
            if one.response.done() and not one.response.exception() and one.response.result().turn == self._turn + 1:
                return one
        first = self._requests[0]
        if not first.response.done():
            return None
        is_early = not first.response.exception() and first.response.result().turn > self._turn
        may_come = not all(one.response.done() for one in self._requests)
        has_failed = any(one.response.done() and one.response.exception() for one in self._requests)
        return None if is_early and may_come and not has_failed else first

    async def take(self) -> Reply:
        """Wait for the next response and return it.

        Its buffer space stays reserved until the next call of the method `ensure_one` or `close`.

        Raises:
            RmbError: the request failed, or the response is malformed.
        """
        while (request := self._next()) is None:
            await self.wait(None)
        self._requests.remove(request)
        self._taken = request.slot
        self.waited_s = self._clock() - request.sent_s
        reply = request.response.result()
        self._turn = reply.turn
        self._has_backlog = bool(reply.pending)
        return reply

    async def close(self) -> None:
        """Cancel the requests in flight, and free all reserved memory."""
        try:
            for one in self._requests:
                one.response.cancel()
            await asyncio.gather(*(one.response for one in self._requests), return_exceptions=True)
        finally:
            for slot in (self._taken, *(one.slot for one in self._requests)):
                if slot is not None:
                    slot.release()
