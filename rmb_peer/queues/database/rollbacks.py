"""Detection and repair of a Redis that was flushed or restored from an older copy while the gateway runs.

The gateway writes its status every few seconds. If Redis no longer holds the previous status, it was rolled back, and
the keys that are normally written only at startup are rewritten.

A status is saved to the append-only file only if something else was saved since the last saved status. A Redis that
restarts with that status has therefore lost nothing but heartbeats.
"""

import logging
from collections.abc import Callable, Iterable
from itertools import chain, islice

from rmb_peer.queues import keys
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store import data_format
from rmb_peer.store.address import Command
from rmb_peer.store.full import DESPITE_FULL
from rmb_peer.store.heartbeats import FILE_END, FILE_STATE

_FORMAT: list[Command] = [
    ("HSETNX", keys.FORMAT, data_format.VERSION, data_format.FORMAT),
    ("HSETNX", keys.FORMAT, data_format.RELEASE, data_format.FORMAT_SINCE),
]
_PUBLISH = f"""{FILE_STATE} {DESPITE_FULL}
local found, is_saved = redis.call('MGET', KEYS[1])[1], file_end() ~= ARGV[2]
write(is_saved, 'SET', KEYS[1], ARGV[1])
return {{found, is_saved, is_saved and may_have_restarted(ARGV[2])}}
"""
_BATCH = 500
_LOG = get_logger("queues")


class Rollbacks:
    """Detects that Redis was flushed or restored (a rollback), and rewrites keys that are otherwise set only at
    startup.

    Attributes:
        count: rollbacks detected since startup.
        listeners: called after each rollback, to rewrite their own keys.
        copies: each returns the commands that write back data which is also held in memory.
    """

    def __init__(self, store: RetryingStore) -> None:
        self.count = 0
        self.listeners: list[Callable[[], None]] = []
        self.copies: list[Callable[[], Iterable[Command]]] = []
        self._store = store
        self._lasting: dict[str, Command] = {}
        self._published: bytes | None = None
        self._saved: bytes | None = None
        self._file_end = b""
        self._suspected = False

    def save_next(self) -> None:
        """Have the next status survive a restart of Redis, even if nothing else is written."""
        self._file_end = b""

    def keep(self, key: str, command: Command) -> None:
        """Register the Redis command that rewrites `key` if Redis is flushed or restored to an older state."""
        self._lasting[key] = command

    def suspect(self) -> None:
        """Record that another part of the gateway has seen Redis lose data.

        The next call of `publish` then logs the loss and restores the Redis keys that were registered with `keep`.
        """
        self._suspected = True

    async def publish(self, live: bytes) -> None:
        """Write the gateway's status `live` to Redis, and check whether Redis has lost data.

        Data was lost if Redis no longer held the previous status. In that case, rewrite the keys that were registered
        with `keep`, and notify the listeners.
        """
        expected, self._published = self._published, None  # unknown if this call is cancelled
        (found, is_saved, may_have_restarted), file_end = await self._store.call_many(
            [("EVAL", _PUBLISH, 1, keys.STATUS_LIVE, live, self._file_end), ("EVAL", FILE_END, 0)]
        )
        if may_have_restarted and found == self._saved:
            found = expected
        is_lost = expected is not None and found not in (expected, live)  # `live`: a retried write
        self._published = live
        if is_saved:
            self._saved = live
            self._file_end = file_end
        if self._suspected or is_lost:
            self._suspected = False
            await self._repair()

    async def _repair(self) -> None:
        self.count += 1
        event(
            _LOG,
            logging.ERROR,
            "Redis has lost data: it was flushed, or went back to an earlier state",
            effect="messages that it held may be lost or repeated; new messages are not affected",
            advice="if it crashed, set `appendonly yes`",
        )
        commands = chain([*_FORMAT, *self._lasting.values()], *(copy() for copy in self.copies))
        while batch := list(islice(commands, _BATCH)):
            await self._store.call_many(batch)
        for listener in self.listeners:
            listener()
