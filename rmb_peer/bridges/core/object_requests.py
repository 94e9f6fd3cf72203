"""Encoding of the requests and responses of `bridge.objects` and `bridge.bytes`; see `schemas/bridge.proto`."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from rmb_peer.bridges.core.changes import KEY_BYTES_MAX, ROOT_BYTES, Change, decode
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.records import AUTHOR_BYTES
from rmb_peer.bridges.core.requests import ANSWER_BYTES, NUMBER_MAX, WAIT_S_MAX
from rmb_peer.bridges.core.signatures import Verifier
from rmb_peer.protocol.bounded_parser import BoundedParser, why_unreadable
from rmb_peer.protocol.leb128 import unsigned
from rmb_peer.protocol.pb import bridge_pb2 as pb

OBJECTS = "bridge.objects"
BYTES = "bridge.bytes"
"""Commands that request a bucket's changes (`OBJECTS`) and byte ranges of its objects (`BYTES`)."""

BUCKET_COMMANDS = (OBJECTS, BYTES)

PIECES_MAX = 1024
"""Maximum number of byte ranges in one `bridge.bytes` request."""

PIECE_BYTES_MAX = 16 * 1024 * 1024
"""Maximum bytes of S3 object data in one requested byte range, and in one `bridge.bytes` response with several ranges.
"""

CHANGES_MAX = 4096
CHANGES_BYTES_MAX = 8 * 1024 * 1024
"""Maximum number of changes and maximum bytes that a subscriber accepts in one `bridge.objects` response.

A change is a new version or a deletion of an S3 object. This implementation's publisher stays below the limit: it sends
at most 500 changes.
"""

CHANGE_BYTES_MAX = 64 * 1024
"""Maximum size of the encoded record of one S3 object's new version or deletion, including the object's metadata.

S3 allows 8 KiB of metadata.
"""

OBJECT_BYTES_MAX = 2**46
"""Maximum object size, in bytes, that a subscriber accepts in a publisher's change log.

No real object reaches it: S3 allows at most 10,000 parts of 5 GiB.
"""

PROBLEMS_MAX = 20
REASON_MAX = 400
"""Maximum number of unreadable or archived objects listed in a response, and maximum length of each reason."""

ARCHIVED = "the object is archived at the publisher"
"""Error text that a publisher sends in place of the data of an object in S3 archive storage.

This happens if the object was archived after subscribers were told about it.
"""

_OBJECTS_QUESTIONS = BoundedParser(pb.ObjectsQuestion, fields_max=1024)
_OBJECTS_ANSWERS = BoundedParser(pb.ObjectsAnswer, fields_max=4 * CHANGES_MAX)
_BYTES_QUESTIONS = BoundedParser(pb.BytesQuestion, fields_max=8 * PIECES_MAX)
BYTES_ANSWERS = BoundedParser(pb.BytesAnswer, fields_max=8 * PIECES_MAX)


@dataclass(frozen=True, slots=True)
class Problem:
    """The publisher's report to subscribers of one S3 object that it cannot read."""

    key: str
    reason: str
    is_archived: bool = False


@dataclass(frozen=True, slots=True)
class Listing:
    """The publisher's report on its latest scan of its bucket: how recent it is, and which objects it cannot read.

    The fields are those of the protobuf message `ObjectsListing`.
    """

    revision: int = 0
    age_s: float | None = None
    is_fresh: bool = False
    is_complete: bool = False
    error: str = ""
    hashing: int = 0
    unreadable: int = 0
    archived: int = 0
    problems: tuple[Problem, ...] = ()

    @property
    def trouble(self) -> str:
        """A description of the publisher's failure to list or read its bucket; empty if there is none.

        After such a failure, the subscriber's copy of the bucket may be outdated.
        """
        if self.error:
            return f"the publisher cannot list its bucket: {self.error}"
        if not self.unreadable:
            return ""
        example = next((f", such as {one.key}: {one.reason}" for one in self.problems if not one.is_archived), "")
        return f"the publisher cannot read {self.unreadable} of its objects{example}"

    def to_message(self) -> pb.ObjectsListing:
        """Convert this report on the publisher's latest bucket scan to its protobuf message."""
        message = pb.ObjectsListing(
            revision=self.revision,
            age_ms=None if self.age_s is None else int(self.age_s * 1000),
            fresh=self.is_fresh,
            complete=self.is_complete,
            error=self.error[:REASON_MAX],
            hashing=self.hashing,
            unreadable=self.unreadable,
            archived=self.archived,
        )
        for one in self.problems[:PROBLEMS_MAX]:
            message.problems.add(key=one.key, reason=one.reason[:REASON_MAX], archived=one.is_archived)
        return message

    @classmethod
    def from_message(cls, message: pb.ObjectsListing) -> "Listing":
        """Parse a publisher's report on its latest bucket scan from an untrusted protobuf message.

        Strings, numbers and the list of unreadable objects are truncated to their limits.
        """
        return cls(
            message.revision,
            message.age_ms / 1000 if message.HasField("age_ms") else None,
            message.fresh,
            message.complete,
            _printable(message.error, REASON_MAX),
            min(message.hashing, NUMBER_MAX),
            min(message.unreadable, NUMBER_MAX),
            min(message.archived, NUMBER_MAX),
            tuple(
                Problem(_printable(one.key, KEY_BYTES_MAX), _printable(one.reason, REASON_MAX), one.archived)
                for one in message.problems[:PROBLEMS_MAX]
            ),
        )


def _printable(text: str, length: int) -> str:
    return "".join(character if character.isprintable() else "?" for character in text[:length])


@dataclass(frozen=True, slots=True)
class ObjectsQuestion:
    """A subscriber's `bridge.objects` request for the objects written or deleted in a bucket since change number
    `after`.

    The fields are those of the protobuf message.
    """

    network: str
    author: bytes
    bucket: str
    incarnation_ns: int = 0
    after: int = 0
    bytes_max: int = ANSWER_BYTES
    wait_s: float = 0.0
    until_whole: bool = False
    began_at: int = 0
    listed_within_s: float = 0.0
    seen_revision: int = 0
    run: int = 0

    def to_bytes(self) -> bytes:
        """Serialize the request as protobuf."""
        return pb.ObjectsQuestion(
            network=self.network,
            author=self.author,
            bucket=self.bucket,
            incarnation_ns=self.incarnation_ns,
            after=self.after,
            bytes_max=self.bytes_max,
            wait_ms=int(self.wait_s * 1000),
            until_whole=self.until_whole,
            began_at=self.began_at,
            listed_within_ms=math.ceil(self.listed_within_s * 1000),
            seen_revision=self.seen_revision,
            run=self.run,
        ).SerializeToString()

    @classmethod
    def from_bytes(cls, data: bytes) -> "ObjectsQuestion":
        """Parse a request, and clamp its sizes and times to their limits.

        Raises:
            BadRecord: the request is malformed.
        """
        try:
            request = _OBJECTS_QUESTIONS.parse(data)
        except DecodeError as error:
            raise BadRecord(why_unreadable(error, "the request")) from None
        if len(request.author) != AUTHOR_BYTES or not request.bucket:
            raise BadRecord("a request must name an author and a bucket")
        return cls(
            request.network,
            request.author,
            request.bucket,
            request.incarnation_ns,
            request.after,
            max(1, min(request.bytes_max or ANSWER_BYTES, ANSWER_BYTES)),
            min(request.wait_ms / 1000, WAIT_S_MAX),
            request.until_whole,
            request.began_at,
            request.listed_within_ms / 1000,
            request.seen_revision,
            min(request.run, NUMBER_MAX),
        )


@dataclass(frozen=True, slots=True)
class ObjectsReply:
    """A `bridge.objects` response with a bucket's changes, each as a pair of its encoding and its signature."""

    incarnation_ns: int
    after: int
    changes: Sequence[tuple[bytes, bytes]] = field(default_factory=list)
    through: int = 0
    last: int = 0
    is_whole: bool = False
    listing: Listing | None = None
    run: int = 0

    def to_bytes(self) -> bytes:
        """Serialize the response as protobuf."""
        answer = pb.ObjectsAnswer(
            incarnation_ns=self.incarnation_ns,
            after=self.after,
            through=self.through,
            last=self.last,
            whole=self.is_whole,
            run=self.run,
            listing=None if self.listing is None else self.listing.to_message(),
        )
        for record, signature in self.changes:
            answer.changes.add(record=record, signature=signature)
        return answer.SerializeToString()

    @classmethod
    def from_bytes(cls, data: bytes) -> "ObjectsReply":
        """Parse a response.

        Raises:
            BadRecord: the response is malformed or exceeds a limit.
        """
        if len(data) > CHANGES_BYTES_MAX:
            raise BadRecord(f"expected a response of at most {CHANGES_BYTES_MAX} bytes, not {len(data)}")
        try:
            response = _OBJECTS_ANSWERS.parse(data)
        except DecodeError as error:
            raise BadRecord(why_unreadable(error, "the response")) from None
        if len(response.changes) > CHANGES_MAX:
            raise BadRecord(f"expected at most {CHANGES_MAX} changes in a response, not {len(response.changes)}")
        if (largest := max(response.incarnation_ns, response.through, response.last, response.run)) > NUMBER_MAX:
            raise BadRecord(f"expected numbers of at most {NUMBER_MAX} in a response, not {largest}")
        changes = [(one.record, one.signature) for one in response.changes]
        listing = Listing.from_message(response.listing) if response.HasField("listing") else None
        return cls(
            response.incarnation_ns,
            response.after,
            changes,
            response.through,
            response.last,
            response.whole,
            listing,
            response.run,
        )

    def verified(self, question: ObjectsQuestion) -> list[tuple[Change, bytes]]:
        """Decode the response's changes (S3 object writes and deletions), and return each with its verified signature.

        `question` is the request that was sent; it gives the expected author, network and bucket.

        Raises:
            BadRecord: a change has a bad signature, does not match the request, is out of order, or is too large.
        """
        found = []
        verifier = Verifier(question.author)
        last = self.after
        for data, signature in self.changes:
            if len(data) > CHANGE_BYTES_MAX:
                raise BadRecord(f"expected a change of at most {CHANGE_BYTES_MAX} bytes, not {len(data)}")
            change = decode(data)
            if change.size > (0 if change.is_gone else OBJECT_BYTES_MAX):
                raise BadRecord(f"a change with the impossible object size {change.size}")
            if (change.author, change.network, change.bucket) != (question.author, question.network, question.bucket):
                raise BadRecord("a change of another author, network or bucket")
            if change.incarnation_ns != self.incarnation_ns or not last < change.number <= self.through:
                raise BadRecord("a change out of order")
            verifier.check(data, signature)
            last = change.number
            found.append((change, signature))
        return found


@dataclass(frozen=True, slots=True)
class Piece:
    """A byte range of an object or of its outboard (hash tree), identified by the object's root hash."""

    root: bytes
    start: int
    length: int
    is_outboard: bool = False


@dataclass(frozen=True, slots=True)
class BytesQuestion:
    """A `bridge.bytes` request for byte ranges of the objects in one bucket.

    The fields are those of the protobuf message.
    """

    network: str
    author: bytes
    bucket: str
    pieces: Sequence[Piece]
    zstd_bytes_max: int = 0

    def to_bytes(self) -> bytes:
        """Serialize the request as protobuf."""
        request = pb.BytesQuestion(
            network=self.network, author=self.author, bucket=self.bucket, zstd_bytes_max=self.zstd_bytes_max
        )
        for one in self.pieces:
            request.pieces.add(root=one.root, start=one.start, length=one.length, outboard=one.is_outboard)
        return request.SerializeToString()

    @classmethod
    def from_bytes(cls, data: bytes) -> "BytesQuestion":
        """Parse a request.

        Raises:
            BadRecord: the request is malformed or exceeds a limit.
        """
        try:
            request = _BYTES_QUESTIONS.parse(data)
        except DecodeError as error:
            raise BadRecord(why_unreadable(error, "the request")) from None
        if len(request.author) != AUTHOR_BYTES or not request.bucket or not 0 < len(request.pieces) <= PIECES_MAX:
            raise BadRecord(f"a request must name an author, a bucket, and 1 to {PIECES_MAX} pieces")
        pieces = [Piece(one.root, one.start, one.length, one.outboard) for one in request.pieces]
        if any(len(one.root) != ROOT_BYTES or not 0 < one.length <= PIECE_BYTES_MAX for one in pieces):
            raise BadRecord(f"a piece must have a root hash and 1 to {PIECE_BYTES_MAX} bytes")
        return cls(request.network, request.author, request.bucket, pieces, request.zstd_bytes_max)


def bytes_answer(pieces: Sequence[bytes | str]) -> bytes:
    """Serialize a `bridge.bytes` response. A string in place of a byte range is the reason why it is missing."""
    if len(pieces) == 1 and isinstance(pieces[0], bytes):
        return _head_of_one(len(pieces[0])) + pieces[0]
    answer = pb.BytesAnswer()
    for one in pieces:
        if isinstance(one, str):
            answer.pieces.add(missing=one)
        else:
            answer.pieces.add(data=one)
    return answer.SerializeToString()


def _head_of_one(length: int) -> bytes:
    """Return the protobuf prefix of a response with one byte range of this length.

    It is encoded by hand because the protobuf library would copy the data five times.
    """
    inner = b"\x0a" + unsigned(length)
    return b"\x0a" + unsigned(len(inner) + length) + inner


def read_bytes_answer(data: bytes, expected_bytes: int = 0) -> list[bytes | memoryview | str]:
    """Parse a `bridge.bytes` response. Return the data of each byte range, or a string that says why it is missing.

    If the response holds one range of exactly `expected_bytes` bytes, its data is not copied.

    Raises:
        BadRecord: the response is malformed.
    """
    head = _head_of_one(expected_bytes)
    if len(data) == len(head) + expected_bytes and data.startswith(head):
        return [memoryview(data)[len(head) :]]
    try:
        return [one.missing or one.data for one in BYTES_ANSWERS.parse(data).pieces]
    except DecodeError as error:
        raise BadRecord(why_unreadable(error, "the response")) from None
