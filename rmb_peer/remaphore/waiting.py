"""`remaphore wait`: blocks until enough known peers have sent a message labelled with the name given by `-u`.

Messages that were sent before the wait began also count, if they were stored in NATS with `--durable`.
"""

import asyncio
from dataclasses import dataclass

from rmb_peer.remaphore.core.filters import Filter
from rmb_peer.remaphore.core.quorum import Quorum
from rmb_peer.remaphore.core.settings import Settings
from rmb_peer.remaphore.core.text import to_text
from rmb_peer.remaphore.core.wire import Message
from rmb_peer.remaphore.diagnostics import StderrWriter
from rmb_peer.remaphore.intake import Intake
from rmb_peer.remaphore.links import Dialer
from rmb_peer.remaphore.listening import Listener, until_ready
from rmb_peer.remaphore.requesting import Printer
from rmb_peer.remaphore.timeouts import RunDeadlines
from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)


@dataclass(frozen=True, slots=True)
class WaitOptions:
    """The options of `remaphore wait`, which blocks until enough peers (`quorum`) have sent a matching message."""

    settings: Settings
    passing: Filter
    subject: str
    quorum: Quorum
    timeout_ns: int
    retention_ns: int


async def wait(what: WaitOptions, dialer: Dialer, notes: StderrWriter) -> int:
    """Wait until enough peers have sent a matching message, and print each peer's name and payload on arrival.

    Returns:
        0 if the quorum is reached; 1 on a timeout, after printing the missing peers.

    Raises:
        LinkError: a fatal NATS error.
        BrokenPipeError: stdout was closed by its reader.
    """
    deadlines = RunDeadlines(what.timeout_ns)
    printer = Printer()
    quorum = what.quorum
    reached: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def accept(message: Message, encoded: bytes) -> None:
        peer = None if quorum.reached else quorum.report(message.sender)
        if peer is None or reached.done():
            return
        try:
            printer.text(peer.destination, message.payload)
        except OSError as error:
            reached.set_exception(error)
            return
        if quorum.reached:
            reached.set_result(None)

    intake = Intake(what.settings, what.passing, notes, accept)
    listener = Listener(what.settings, dialer, what.subject, what.passing, intake, notes, what.retention_ns)
    listening = asyncio.ensure_future(listener.run())
    try:
        if not await until_ready(listener, listening, deadlines.connect_s):
            notes.say(dialer.with_failure("no server was reached in time"))
            return 1
        left_s = None if deadlines.end_s is None else max(0.0, deadlines.end_s - asyncio.get_running_loop().time())
        await asyncio.wait({reached, listening}, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        if listening.done() and not reached.done():
            listening.result()
        if reached.done():
            reached.result()
            return 0
    finally:
        listening.cancel()
        await asyncio.wait({listening})
        reached.cancel()
    missing = ", ".join(to_text(peer.destination) for peer in quorum.missing)
    notes.say(f"{quorum.reported} of the {quorum.wanted} reports came in time; nothing from: {missing}")
    return 1
