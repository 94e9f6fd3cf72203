"""Conversion of the entries in a topic subscription's Redis list into messages and notices of lost messages. No I/O.

The gateway reports the losses that it knows of. Sequence numbers are also checked here, because a subscription can
expire or lose its state.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from rmb_peer.queues.codec.topic_messages import SubscriptionInterrupted, TopicEntry
from rmb_peer.runtime.lru import Lru
from rmb_peer.sdk.payloads import decode_json

AUTHORS_MAX = 16_384


@dataclass(frozen=True, slots=True)
class TopicMessage:
    """A message published to a topic.

    Attributes:
        twin: the publisher's twin id, verified by signature.
        number: the publisher's sequence number in this topic, from 1 and without gaps.
        payload: the message bytes.
        schema: the payload's content type, if the publisher set one.
        sent_at_s: Unix time by the publisher's clock.
        missed: the publisher's preceding sequence numbers that were lost, because the subscriber was too slow or no
            peer still held them.
        run: identifies the run of the publisher's gateway that assigned the number; 0 if unknown.
        restarted: the publisher's numbering restarts here, because its Redis was rolled back or lost. Its last messages
            before that may be missing.
        interrupted: more earlier messages of this twin may be missing than `missed` names, because the subscription was
            interrupted, or because the twin's gateway restarted during a gap.
    """

    twin: int
    number: int
    payload: bytes
    schema: str | None
    sent_at_s: int
    missed: range = range(0)
    run: int = 0
    restarted: bool = False
    interrupted: bool = False

    def json(self) -> Any:
        """Decode the payload as JSON. An empty payload is `None`.

        Raises:
            ValueError: the payload is not JSON.
        """
        return decode_json(self.payload)

    def text(self) -> str:
        """Decode the payload as UTF-8.

        Raises:
            UnicodeDecodeError: the payload is not UTF-8.
        """
        return self.payload.decode()


@dataclass(frozen=True, slots=True)
class TopicGap:
    """A notice that messages of a topic were lost.

    It is reported without waiting for the next message. `str(gap)` gives a readable description.

    Attributes:
        twin: the publisher; 0 if the subscription was interrupted, which may affect any publisher.
        missed: the lost sequence numbers. The publisher's next `TopicMessage` lists them again in its `missed`.
        reason: why the subscription was interrupted.
    """

    twin: int = 0
    missed: range = range(0)
    reason: str = ""

    def __str__(self) -> str:
        return self.reason or f"messages {self.missed.start} to {self.missed.stop - 1} of twin {self.twin} are missing"


class _Author(NamedTuple):
    """What a topic subscription remembers about one publisher, to detect lost and duplicate messages.

    Attributes:
        number: the publisher's last sequence number seen.
        unreported: the first lost sequence number that the publisher's next message must list in `TopicMessage.missed`.
        restarted: whether the next message must report that the publisher's numbering has restarted.
        run: an id of the publisher's gateway process, which changes when that gateway restarts.
    """

    number: int
    unreported: int
    restarted: bool
    run: int
    interruptions: int
    """How many times the topic subscription had been interrupted when this publisher's last message arrived.

    If the subscription's count differs now, messages may have been lost, so the publisher's next message gets the flag
    `interrupted`. The value -1 always causes that flag.
    """


class TopicReader:
    """A converter from the entries in a subscription's Redis list to topic messages.

    It detects lost and duplicate messages by remembering the last sequence number of each publisher.
    """

    def __init__(self) -> None:
        self._authors: Lru[str, _Author] = Lru(AUTHORS_MAX)
        self._runs: Lru[tuple[str, int], int] = Lru(AUTHORS_MAX)
        self._interruptions = 0

    def read(self, entry: TopicEntry) -> TopicMessage | TopicGap | None:
        """Convert an entry of the subscription's Redis list to a message or a notice of lost messages.

        Return `None` for a duplicate, or for a reply from the gateway such as a confirmation.
        """
        if entry.error is not None:
            if entry.error[0] != SubscriptionInterrupted.code:
                return None
            self._interruptions += 1
            return TopicGap(reason=entry.error[1])
        source = entry.source
        number = entry.number
        seen = self._runs.get((source, entry.run)) or 0
        if number <= seen:
            return None
        if entry.run:
            self._runs.put((source, entry.run), number)
        first = max(seen + 1, entry.missed[0] if entry.missed else number)
        last = self._authors.get(source)
        restarted = entry.restarted and not seen
        if last is not None and number <= last.number:
            if entry.data is None and not entry.run and not restarted:
                return None
            restarted = True
        unreported = first
        # After a publisher's rollback, a new run reuses numbers that were already read in the earlier run.
        may_be_reused = last is not None and entry.run != last.run and bool(entry.missed) and first <= last.number
        if last is not None and not restarted and not may_be_reused:
            first = last.number + 1
            unreported = last.unreported
            restarted = last.restarted
        interruptions = self._interruptions if last is None else last.interruptions
        has_gap = first < number or entry.data is None or (restarted and not entry.restarted)
        if last is not None and entry.run != last.run and has_gap:
            interruptions = -1  # the author may have used numbers twice, unseen by the gateway
        if entry.data is None:
            self._authors.put(source, _Author(number, unreported, restarted, entry.run, interruptions))
            return TopicGap(int(source), range(first, number + 1))
        self._authors.put(source, _Author(number, number + 1, False, entry.run, self._interruptions))
        missed = range(unreported, number)
        interrupted = interruptions != self._interruptions
        return TopicMessage(
            int(source), number, entry.data, entry.schema, entry.now_s, missed, entry.run, restarted, interrupted
        )
