"""Finds the waiting messages that the px log already has, because Redis was restored from an earlier copy."""

from collections import defaultdict, deque
from pathlib import Path

from blake3 import blake3

from rmb_peer.order.core import entries
from rmb_peer.px.api.socket_client import Agreed, connected
from rmb_peer.queues.ordered_messages import OrderedRequest

_Content = tuple[str, str | None, str | None, str]
"""A message's group, `ref`, content type and payload hash."""


class Repeats:
    """The messages of one twin that are in the log, and of whose submission its Redis knows nothing.

    Those without a `ref` are left out, because a new message may have the same content.
    """

    def __init__(self) -> None:
        self._numbers: defaultdict[_Content, deque[int]] = defaultdict(deque)

    def __bool__(self) -> bool:
        return bool(self._numbers)

    @classmethod
    async def read(cls, socket: Path, twin: int, after: int, last: int) -> "Repeats":
        """Collect the twin's messages with numbers above `after`, up to `last`, or raise `MemberUnavailable`."""
        repeats = cls()
        async with connected(socket) as line:
            line.follow(after + 1)
            while after < last:
                for found in await line.followed():
                    after = found.number if isinstance(found, Agreed) else found.last
                    message = entries.decode(found.data) if isinstance(found, Agreed) else None
                    if message and message.twin == twin and message.reference:
                        repeats._numbers[_content(message)].append(after)
        return repeats

    def take(self, request: OrderedRequest) -> int | None:
        """Return the number under which the log has a request. Each number is returned only once."""
        numbers = self._numbers.get(_content(request))
        return numbers.popleft() if numbers else None


def _content(message: entries.Message | OrderedRequest) -> _Content:
    data = message.data
    digest = data.digest if isinstance(data, entries.Large) else blake3(data).hexdigest()
    return message.group, message.reference, message.schema, digest
