"""Writes the frames of one end of an rmb.2 connection, for gateways and relays.

All output of one event loop iteration shares as few frames as possible. Writing happens in a callback, which costs less
than waking a task.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from rmb_peer.protocol.link.link import CAPACITY_CHECK_S, Link

Send = Callable[[bytes], Awaitable[None] | None]
"""Writes a frame. If the next frame must wait, such as for space in the socket, it returns what to wait for."""

Fill = Callable[[], bool | None]
"""Puts envelopes on the link, as far as the peer's window allows. It returns true if it has more for the next frame."""


class LinkWriter:
    """Writes the output of a `Link` when it is due, for as long as `run` runs.

    Attributes:
        is_awake: whether a write is already scheduled.
    """

    __slots__ = (
        "_clock",
        "_fill",
        "_link",
        "_loop",
        "_on_flushed",
        "_running",
        "_send",
        "_sending",
        "_timer",
        "is_awake",
    )

    def __init__(self, link: Link[Any], send: Send, clock: Callable[[], float]) -> None:
        self.is_awake = True  # `run` does the first write
        self._link = link
        self._send = send
        self._clock = clock
        self._fill: Fill | None = None
        self._on_flushed: Callable[[], None] | None = None
        self._sending: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def run(self, fill: Fill | None = None) -> None:
        """Write until cancelled, or until `send` or `fill` raises an exception. Call once."""
        self._fill = fill
        self._loop = asyncio.get_running_loop()
        self._running: asyncio.Future[None] = self._loop.create_future()
        try:
            self._write()
            await self._running
        finally:
            self.is_awake = True  # nothing is scheduled any more
            for pending in (self._timer, self._sending):
                if pending is not None:
                    pending.cancel()

    def wake(self) -> None:
        """Look for output in the next event loop iteration."""
        if not self.is_awake:
            self.is_awake = True
            self._loop.call_soon(self._write)

    def wake_when_due(self) -> None:
        """Like `wake`, but cheaper if the only new output is an acknowledgement that may wait."""
        if not self.is_awake and self._is_due():
            self.wake()

    def flush(self, on_flushed: Callable[[], None]) -> None:
        """Stop delaying acknowledgements, and call `on_flushed` whenever all output has been written."""
        self._on_flushed = on_flushed
        self.wake()

    def _write(self) -> None:
        if self._running.done():
            return
        self.is_awake = False
        link = self._link
        outgoing = self._link.outgoing
        try:
            while self._sending is None:
                has_more = self._fill is not None and self._fill()
                if not (outgoing.queued or self._is_due()):
                    if has_more:
                        self.wake()  # the scheduler can only choose among the envelopes that it has
                    break
                if (frame := link.take_frame()) is None:  # the next part waits for capacity in the socket
                    self._wake_after(CAPACITY_CHECK_S)
                    break
                if (sending := self._send(frame)) is not None:
                    self._sending = asyncio.ensure_future(sending)
                    self._sending.add_done_callback(self._sent)
                elif outgoing.in_parts:
                    self.wake()  # let other envelopes in between two parts
                    break
                elif not (has_more or link.has_output()):
                    if self._timer is not None:  # the frame has carried the acknowledgements
                        self._timer.cancel()
                        self._timer = None
                    break
            if self._on_flushed is not None and self._sending is None:
                self._on_flushed()
        except Exception as error:  # noqa: BLE001  # `run` raises it
            self._fail(error)

    def _sent(self, sending: asyncio.Future[None]) -> None:
        self._sending = None
        if not sending.cancelled() and (error := sending.exception()) is not None:
            self._fail(error)
        self._write()

    def _fail(self, error: BaseException) -> None:
        if not self._running.done():
            self._running.set_exception(error)

    def _is_due(self) -> bool:
        """Return whether a frame must be written now. If one is due later, set the timer."""
        wait_s = self._link.wait_s(self._clock())
        if wait_s and self._on_flushed is None:
            self._wake_after(wait_s)
            return False
        return wait_s is not None

    def _wake_after(self, wait_s: float) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(wait_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self.wake_when_due()
