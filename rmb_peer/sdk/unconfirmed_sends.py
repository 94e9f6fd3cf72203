"""A client's messages that have a key and no receipt. A cancellation by that key names them, or it could miss them."""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rmb_peer.queues.codec.cancel_messages import REFERENCES_MAX
from rmb_peer.sdk.durable import DurableMessage

LEFT_MAX = 10_000
"""Number of messages that are remembered although `send` has ended, because a gateway may still take them."""


class UnconfirmedSends:
    """Their references by key, the oldest first. Threads may share it."""

    def __init__(self) -> None:
        self._by_key: dict[str, dict[str, None]] = {}
        self._left: deque[tuple[str, str]] = deque()
        self._lock = threading.Lock()

    @contextmanager
    def during(self, message: DurableMessage) -> Iterator[None]:
        """Remember a message while it is being sent, and afterwards if it is still open."""
        if message.key is None:
            yield
            return
        with self._lock:
            self._by_key.setdefault(message.key, {})[message.reference] = None
        try:
            yield
        finally:
            with self._lock:
                if message.is_open:
                    self._left.append((message.key, message.reference))
                else:
                    self._forget(message.key, message.reference)
                if len(self._left) > LEFT_MAX:
                    self._forget(*self._left.popleft())

    def references(self, key: str | None) -> list[str]:
        """Return those of the latest messages with this key."""
        with self._lock:
            return list(self._by_key.get(key or "", ()))[-REFERENCES_MAX:]

    def _forget(self, key: str, reference: str) -> None:
        references = self._by_key.get(key, {})
        references.pop(reference, None)
        if not references:
            self._by_key.pop(key, None)


def has_unstarted_task(function: Callable[..., object], *, unless_within: Callable[..., object]) -> bool:
    """Return whether a task was made of a call of `function`, and has not begun: its creator has not yielded since.

    If the current task is a call of `unless_within`, all earlier tasks have begun, and the others are later.
    """

    def is_call(task: asyncio.Task[object] | None, of: Callable[..., object]) -> bool:
        return task is not None and getattr(task.get_coro(), "cr_code", None) is of.__code__

    if is_call(asyncio.current_task(), unless_within):
        return False
    return any(is_call(one, function) and not getattr(one.get_coro(), "cr_await", None) for one in asyncio.all_tasks())
