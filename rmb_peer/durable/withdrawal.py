"""The cancellation of many waiting durable messages.

Each is marked in Redis, which keeps it from being sent. The gateway's sweep then removes it and reports error 499.
"""

import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, Protocol

from google.protobuf.message import DecodeError

from rmb_peer.durable import keys
from rmb_peer.durable.lanes import site_of
from rmb_peer.durable.scripts import lua
from rmb_peer.durable.wire import command_of
from rmb_peer.protocol.pb.durable_pb2 import Message, Record
from rmb_peer.queues.keys import PROBE

POLL_S = 0.05

_ORDERS = 2**48
"""A mark is below `keys.WITHDRAWN_SCORE` by less than 1, and rises with the queue score: errors come in that order."""

_PAGE = lua("queue_page.lua")
_MARK = lua("mark_withdrawn.lua")


class Selection(Protocol):
    """The operator's choice."""

    def has_site(self, site: str) -> bool:
        """Return whether a twin id in decimal, or a site name, is selected."""

    def has_command(self, command: object) -> bool:
        """Return whether a command is selected."""


class Marked(NamedTuple):
    """The messages of one page: how many were read, how many are cancelled, and how many of those may have arrived."""

    site: str
    read: int
    cancelled: int
    uncertain: int


class Withdrawal:
    """The selected durable messages that wait now: requests or, with `responses`, the reports to other sites."""

    def __init__(
        self, call: Callable[..., Any], selection: Selection, ordering_key: str | None, responses: bool
    ) -> None:
        self._responses = responses
        self._call = call
        self._selection = selection
        self._ordering_key = ordering_key
        self._newest = self._call("HGET", keys.TOTALS, "order") or 0
        queues = sorted(name.decode() for name in self._call("SMEMBERS", keys.DESTINATIONS))
        self._queues = [queue for queue in queues if selection.has_site(site_of(queue))]

    def length(self) -> int:
        """Return the number of messages that `mark` will read."""
        return sum(self._call("ZCARD", keys.QUEUE_PREFIX + queue) for queue in self._queues)

    def mark(self, is_dry_run: bool) -> Iterator[Marked]:
        """Cancel the messages, a page at a time."""
        for queue in self._queues:
            names = (keys.DEADLINES, keys.QUEUE_PREFIX + queue, keys.STATE_PREFIX + queue, PROBE)
            first = b"-inf"
            while rows := self._call("EVAL", _PAGE, 1, names[1], first, self._newest, keys.MESSAGE_PREFIX):
                words = [
                    word
                    for member, order, record in rows
                    if self._is_selected(record)
                    for word in (repr(keys.WITHDRAWN_SCORE - 1 + float(order) / _ORDERS), member)
                ]
                counts = self._call("EVAL", _MARK, len(names), *names, int(is_dry_run), *words)
                yield Marked(site_of(queue), len(rows), *counts)
                first = b"(" + rows[-1][1]

    def unreported(self) -> int:
        """Return the number of cancelled messages that the gateway has not removed yet."""
        return int(self._call("ZCOUNT", keys.DEADLINES, "-inf", keys.WITHDRAWN_SCORE))

    def wait(self, patience_s: float, advance: Callable[[int], None]) -> int:
        """Wait until `unreported` is 0 or has not fallen for `patience_s` seconds, and return it."""
        left = self.unreported()
        moved_s = time.monotonic()
        while left and time.monotonic() - moved_s < patience_s:
            time.sleep(POLL_S)
            before, left = left, self.unreported()
            if left < before:
                advance(before - left)
                moved_s = time.monotonic()
        return left

    def _is_selected(self, stored: bytes) -> bool:
        try:
            record = Record.FromString(stored)
        except DecodeError:  # the gateway fails it when its turn comes
            return False
        has_kind = record.HasField("message") and (record.message.kind != Message.REQUEST) == self._responses
        has_key = self._ordering_key in (None, record.ordering_key)
        return has_kind and has_key and self._selection.has_command(command_of(record.message))
