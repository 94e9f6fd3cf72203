"""Conversion of NATS stream messages into the signed records that a bridge sends to subscribers.

The messages come from a stream that this site publishes, or from its replica of another site's stream (a mirror).
"""

import struct
from collections import Counter
from collections.abc import Sequence
from dataclasses import astuple
from typing import TYPE_CHECKING, Protocol

from rmb_peer.bridges.core.headers import value_of
from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.records import (
    PUBLIC_KEY,
    SUBJECT,
    Origin,
    Record,
    came_from_elsewhere,
    encode,
    from_stored,
    is_signed,
    is_unchanged,
)
from rmb_peer.bridges.core.requests import NUMBER_MAX, MessagesRequest, share_digest
from rmb_peer.bridges.core.signatures import DIGEST_BYTES, Signing, Verifier, sign
from rmb_peer.bridges.core.stores import is_kv_stream, is_object_stream
from rmb_peer.bridges.core.subjects import matches
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.cursor import Cursor, StreamMessage
from rmb_peer.bridges.nats.peeker import PeekingCursor
from rmb_peer.bridges.nats.stamps import message_at
from rmb_peer.bridges.nats.stream import Holes, StreamFacts, dated_facts, nanoseconds

if TYPE_CHECKING:
    from nacl.signing import SigningKey

SMALL_RECORD_BYTES = 8 * 1024
"""Maximum size of a record in a large group. The headers of a larger one may leave no room for a longer signature."""

_BEGINNING = Position()
_BOOKMARK = struct.Struct(">QQQQ")

LOOPS = "not sent: stored by a bridge"
REMOVED = "removed before they were read"
ALTERED = "not sent: differs from what its author signed"
UNSIGNED = "not sent: stored without a signature"


class Source(Protocol):
    """The interface for turning NATS stream messages into records. A record is a signed message for subscribers.

    Attributes:
        time_ns: the timestamp of the last processed message. The method `through` returns its sequence.
        dropped: the number of omitted messages, by reason.
        signing: which of the latest records carry a signature.
    """

    signing: Signing
    time_ns: int
    dropped: Counter[str]
    name: str
    incarnation_ns: int
    first: int

    def records(self, messages: Sequence[StreamMessage]) -> list[tuple[bytes, bytes]]:
        """Return (encoded message, signature) for each of these NATS messages that a subscriber is to get."""
        ...

    def through(self, cursor: Cursor | PeekingCursor) -> int:
        """Return how far the method `records` has processed the messages, as a sequence number in the publisher's
        stream.

        `cursor` is the reader of the local stream that supplied the messages.
        """
        ...


class OwnStream:
    """Converter that encodes and signs the messages of a NATS stream that this site publishes, for subscribers."""

    def __init__(
        self,
        network: str,
        key: "SigningKey",
        facts: StreamFacts,
        after: Position = _BEGINNING,
        transforms: bool = False,
        signing: Signing = Signing.EACH,
    ) -> None:
        """Create a converter that signs the messages of a local NATS stream with `key`, from the position `after` on.

        The message at `after` is not included. `network` is the name of the bridge network, `facts` describes the
        stream, and `transforms` means that the stream has a subject transform.
        """
        self._last = after.sequence
        self.time_ns = after.time_ns
        self.dropped = Counter[str]()
        self._transforms = transforms
        self._verifier = b"", Verifier(b"")
        self.name = facts.name
        self.incarnation_ns = facts.incarnation_ns
        self.first = facts.first or (facts.last + 1 if facts.retention == "limits" else 0)
        self._key = key
        self._requested = signing
        self.signing = signing
        self._origin = Origin(network, bytes(key.verify_key), facts.name, facts.incarnation_ns)

    def records(self, messages: Sequence[StreamMessage]) -> list[tuple[bytes, bytes]]:
        """Encode and sign local NATS messages for subscribers, and return (encoded message, signature) pairs.

        Messages that a bridge copied here from another site are omitted, to prevent replication loops.
        """
        own = [one for one in messages if not (one.headers and came_from_elsewhere(one.headers) and self._is_copy(one))]
        records = self._origin.encode(own)
        if messages:
            self._last = messages[-1].sequence
            self.time_ns = messages[-1].timestamp_ns
            self.dropped[LOOPS] += len(messages) - len(records)
        if self._requested == Signing.LARGE_GROUPS:
            are_small = max(map(len, records), default=0) <= SMALL_RECORD_BYTES
            self.signing = Signing.LARGE_GROUPS if are_small else Signing.GROUPS
        return list(zip(records, sign(self._key, records, self.signing), strict=True))

    async def pass_others(self, connection: NatsConnection, filters: Sequence[str]) -> None:
        """Move to the stream's end if only other subjects follow, so that their expiry does not look like a loss.

        The stream's leader is asked, because a consumer may lag. In a bucket, a gap would cause a comparison.
        """
        if is_kv_stream(self.name) or is_object_stream(self.name):
            return
        facts, last_write = await dated_facts(connection, self.name)
        time_ns = nanoseconds(last_write)
        if facts.incarnation_ns != self.incarnation_ns or facts.last <= self._last or time_ns <= self.time_ns:
            return
        for filter_ in filters:
            if await message_at(connection, self.name, filter_, after=self._last):
                return
        self._last = facts.last
        self.time_ns = time_ns

    def _is_copy(self, message: StreamMessage) -> bool:
        """Return whether a NATS message with replication headers really came from another site.

        The headers alone are not proof: a local program may have copied them to a message of its own. So verify the
        signature or digest. If it cannot be checked, return true.
        """
        found = from_stored(message.subject, message.headers, message.payload)
        if found is None:  # rhio's headers cannot be verified
            return True
        if self._transforms and value_of(message.headers, SUBJECT) is None:  # the signed subject is lost
            return True
        if self._verifier[0] != found[0].author:
            self._verifier = found[0].author, Verifier(found[0].author)
        return is_unchanged(*found, self._verifier[1])

    def through(self, cursor: Cursor | PeekingCursor) -> int:
        """Return the sequence number up to which the local NATS stream has been converted for sending to a subscriber.

        Normally that is the sequence of the last message passed to the method `records`. A `PeekingCursor` (a reader
        without a consumer) may have moved beyond that message. In that case, return `cursor.position`.
        """
        if isinstance(cursor, PeekingCursor) and cursor.position > self._last:  # it has passed the end of the stream
            self._last = cursor.position
            self.time_ns = cursor.newest_ns
        return self._last


class BookmarkedStream:
    """A converter that passes another site's signed messages on, in the order in which the local replica has them.

    A response has ascending sequences of one key and incarnation.

    Attributes:
        author: the key of the latest records.
        place: how far the replica has been processed.
        rest: the messages that must wait for the next response.
        removed: how many messages the replica had dropped after the subscriber's bookmark, when it was opened.
        unsigned: how many of its messages were passed for lack of the author's signature.
        gaps: how many sequences of the replica were passed without a message: removed ones, and other subjects.
        skips: how many of this site's skipped messages the subscriber knows of; `None` without a bookmark.
    """

    signing = Signing.EACH
    first = time_ns = incarnation_ns = removed = gaps = unsigned = 0

    def __init__(
        self, question: MessagesRequest, filters: Sequence[str], authors: Sequence[bytes], holes: Holes
    ) -> None:
        """Serve the subjects `filters` under any of the keys `authors`. A bookmark holds only for the same filters."""
        self._holes = holes
        self._question = question
        self._filters = filters
        self._verifiers = {author: Verifier(author) for author in authors}
        self.name = question.stream
        self.author = question.author
        self.dropped = Counter[str]()
        self.rest: Sequence[StreamMessage] = ()
        bookmark = question.bookmark or b""
        is_usable = bookmark[_BOOKMARK.size :] == share_digest(filters)
        *place, skips = _BOOKMARK.unpack_from(bookmark) if is_usable else (None,)
        self.place = Position(*place)
        self.skips: int | None = skips

    @property
    def bookmark(self) -> bytes:
        """What the subscriber sends in order to continue at `place`."""
        return _BOOKMARK.pack(*astuple(self.place), self.skips or 0) + share_digest(self._filters)

    async def take_lacking(self, after: int, copies: Sequence[Progress]) -> int:
        """Return at most how many messages cannot be served, since the response that ended at `after`.

        That includes the new skips of `copies`, unless a new subscriber is past them all.
        """
        in_gaps = self.gaps and await self._holes.count(after, self.place.sequence)
        if self.skips is None:
            passed = (one for one in copies if all(sequence <= self._question.after for sequence, _ in one.skipped))
            self.skips = sum(progress.skipped_total for progress in passed)
        skips = min(sum(progress.skipped_total for progress in copies), NUMBER_MAX)
        dropped = 0 if is_kv_stream(self.name) else self.removed + min(self.gaps, in_gaps)  # a bucket drops old values
        lacking = dropped + self.unsigned + max(0, skips - self.skips)
        self.skips = skips
        self.removed = self.gaps = self.unsigned = 0
        return lacking

    def records(self, messages: Sequence[StreamMessage]) -> list[tuple[bytes, bytes]]:
        """Return (encoding, signature) for the wanted messages that can share a response."""
        found: list[tuple[bytes, bytes]] = []
        last = 0
        self.rest = ()
        for index, message in enumerate(messages):
            held = from_stored(message.subject, message.headers, message.payload)
            if held is not None and self._is_wanted(*held):
                record, signature = held
                has_same_origin = (record.author, record.incarnation_ns) == (self.author, self.incarnation_ns)
                if found and not (has_same_origin and record.sequence > last):
                    self.rest = messages[index:]
                    break
                found.append((encode(record), signature))
                self.author = record.author
                self.incarnation_ns = record.incarnation_ns
                last = record.sequence
            elif held is None and value_of(message.headers, PUBLIC_KEY) == self._question.author.hex().encode():
                self.unsigned += 1  # rhio's copy, or the delete marker of a repair
            self.gaps += message.sequence - self.place.sequence - 1
            self.place = Position(self.place.incarnation_ns, message.sequence, message.timestamp_ns)
        return found

    def _is_wanted(self, record: Record, signature: bytes) -> bool:
        question = self._question
        if record.author not in self._verifiers or record.stream != self.name:
            return False
        is_passed = record.sequence <= question.after and record.timestamp_ns <= (question.after_time_ns or 0)
        if is_passed or record.timestamp_ns < question.start_time_ns:
            self.removed = self.gaps = self.unsigned = 0  # the subscriber needs none of the earlier ones either
            return False
        if not any(matches(filter_, record.subject) for filter_ in self._filters):
            return False
        if not (is_genuine := is_signed(record, signature, self._verifiers[record.author])):
            self.dropped[UNSIGNED if len(signature) == DIGEST_BYTES else ALTERED] += 1
            self.unsigned += 1
        return is_genuine

    def through(self, cursor: Cursor | PeekingCursor) -> int:
        """Return the replica's sequence up to which messages have been passed on."""
        if isinstance(cursor, PeekingCursor) and not self.rest and cursor.position > self.place.sequence:
            self.gaps += cursor.position - self.place.sequence
            self.place = Position(self.place.incarnation_ns, cursor.position, cursor.newest_ns)
        return self.place.sequence
