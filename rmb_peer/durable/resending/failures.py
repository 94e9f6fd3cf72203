"""The script that changes the receiver's record of failures, and an operator's steps with it."""

from collections.abc import Iterable

from rmb_peer.durable.scripts import lua
from rmb_peer.inspection.handler_failures import Failures
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.queues.keys import PROBE

SOURCE = lua("failure_steps.lua")


def ask(store: StoreReader, twin: int, chosen: Iterable[Failures]) -> None:
    """Have the gateway ask a sender to resend these failures. One step marks them all, which keeps their order."""
    marks = {one.command: one.mark for one in chosen}
    store.call("EVAL", SOURCE, 1, PROBE, "ask", twin, max(marks.values()), *marks)


def acknowledge(store: StoreReader, chosen: Iterable[Failures]) -> int:
    """Forget these failures, and return their number."""
    return sum(store.call("EVAL", SOURCE, 1, PROBE, "acknowledge", one.twin, one.mark, one.command) for one in chosen)
