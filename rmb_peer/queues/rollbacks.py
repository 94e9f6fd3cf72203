"""Detects that the store of a running gateway was flushed or replaced by an earlier copy, and repairs it.

The gateway writes its status every few seconds. If the store does not hold the previous status then, it has gone back.
The keys that are otherwise written only at the start are then written again.
"""

import logging
from collections.abc import Callable

from rmb_peer.queues import keys
from rmb_peer.queues.retrying_store import RetryingStore
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store import data_format
from rmb_peer.store.address import Command

_FORMAT: list[Command] = [
    ("HSETNX", keys.FORMAT, data_format.VERSION, data_format.FORMAT),
    ("HSETNX", keys.FORMAT, data_format.RELEASE, data_format.FORMAT_SINCE),
]
_LOG = get_logger("queues")


class Rollbacks:
    """Watches one store.

    Attributes:
        count: rollbacks since the start.
        listeners: called after each, to write again what they keep in the store.
    """

    def __init__(self, store: RetryingStore) -> None:
        self.count = 0
        self.listeners: list[Callable[[], None]] = []
        self._store = store
        self._lasting: dict[str, Command] = {}
        self._published: bytes | None = None
        self._suspected = False

    def keep(self, key: str, command: Command) -> None:
        """Remember the command that restores `key`."""
        self._lasting[key] = command

    def suspect(self) -> None:
        """Report other evidence of a rollback; the next `publish` repairs the store."""
        self._suspected = True

    async def publish(self, live: bytes) -> None:
        """Write the status, and repair the store if it has lost the previous one."""
        expected, self._published = self._published, None  # unknown if this call is cancelled
        (found,), _ = await self._store.call_many([("MGET", keys.STATUS_LIVE), ("SET", keys.STATUS_LIVE, live)])
        self._published = live
        if self._suspected or (expected is not None and found not in (expected, live)):  # `live`: a retried write
            self._suspected = False
            await self._repair()

    async def _repair(self) -> None:
        self.count += 1
        event(
            _LOG,
            logging.ERROR,
            "the store has lost data: it was flushed, or went back to an earlier state",
            effect="messages that it held may be lost or repeated; new messages are not affected",
            advice="if it crashed, set `appendonly yes`",
        )
        await self._store.call_many([*_FORMAT, *self._lasting.values()])
        for listener in self.listeners:
            listener()
