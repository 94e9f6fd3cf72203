"""The queue of encoded gossip messages that wait to be sent to one gateway."""

from collections import OrderedDict, deque
from collections.abc import Callable
from itertools import chain
from typing import NamedTuple

from rmb_peer.gossip.core.messages import MessageId, TopicId

FRAMING_BYTES = 4
"""Maximum framing overhead in bytes for each message in a batch (bundle)."""


class Queued(NamedTuple):
    """An encoded gossip message.

    Attributes:
        frame: the bytes to send, which may be compressed.
        size_bytes: its uncompressed size with framing, which counts against all memory and size limits.
        topic: the topic that it belongs to.
        payload_id: the id of the payload that it carries, if any.
        urgent: whether it may overtake payloads that wait for a slow link.
    """

    frame: bytes
    size_bytes: int
    topic: TopicId = b""
    payload_id: MessageId | None = None
    urgent: bool = False


class SendQueue:
    """The gossip messages that wait to be sent to one peer, in a FIFO queue per topic.

    Topics are served round-robin, so that a burst in one does not delay the others.

    Attributes:
        size_bytes: the total uncompressed size of the queued messages.
    """

    def __init__(self) -> None:
        self.size_bytes = self._urgent_count = 0
        self._topics: OrderedDict[TopicId, deque[Queued]] = OrderedDict()
        self._payloads: set[tuple[TopicId, MessageId | None]] = set()

    def add(self, message: Queued) -> None:
        """Append a message to the queue. Skip it if the same payload is already queued for the same topic."""
        if message.payload_id is not None:
            if (message.topic, message.payload_id) in self._payloads:
                return
            self._payloads.add((message.topic, message.payload_id))
        self._append(message)
        self.size_bytes += message.size_bytes
        self._urgent_count += message.urgent

    def take(self, bytes_max: int) -> list[Queued]:
        """Remove and return the next messages: as many as fit into `bytes_max`, and at least one if there is any."""
        taken: list[Queued] = []
        while self._topics:
            topic, messages = next(iter(self._topics.items()))
            if taken and messages[0].size_bytes > bytes_max:
                break
            taken.append(messages.popleft())
            bytes_max -= taken[-1].size_bytes
            self._topics.move_to_end(topic)
            if not messages:
                del self._topics[topic]
        return self._removed(taken)

    def take_urgent(self, bytes_max: int) -> list[Queued]:
        """Remove and return the messages marked `urgent`, in order per topic, up to a total of `bytes_max`.

        Urgent messages may overtake payloads that wait for a slow link.
        """

        def fits(message: Queued) -> bool:
            nonlocal bytes_max
            bytes_max -= message.size_bytes if message.urgent else 0
            return message.urgent and bytes_max >= 0

        return self._extract(fits) if self._urgent_count else []

    def discard(self, topic: TopicId | None = None) -> int:
        """Remove the messages of one topic, or of all, except urgent ones. Return how many were removed."""
        return len(self._extract(lambda message: not message.urgent and topic in (None, message.topic)))

    def _append(self, message: Queued) -> None:
        self._topics.setdefault(message.topic, deque()).append(message)

    def _extract(self, is_wanted: Callable[[Queued], bool]) -> list[Queued]:
        topics, self._topics = self._topics, OrderedDict()
        taken: list[Queued] = []
        for each in chain.from_iterable(topics.values()):
            (taken.append if is_wanted(each) else self._append)(each)
        return self._removed(taken)

    def _removed(self, messages: list[Queued]) -> list[Queued]:
        for each in messages:
            self.size_bytes -= each.size_bytes
            self._urgent_count -= each.urgent
            self._payloads.discard((each.topic, each.payload_id))
        return messages
