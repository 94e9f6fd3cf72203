"""Encoding of the requests and responses of `bridge.messages`; see `schemas/bridge.proto`."""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from rmb_peer.bridges.core.coverage import LeftOut
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.key_lists import KeyPage, Revision
from rmb_peer.bridges.core.packed_records import PLAIN_BYTES_MAX, RECORDS_MAX, Packed, unpack
from rmb_peer.bridges.core.positions import VerifiedResponse
from rmb_peer.bridges.core.records import AUTHOR_BYTES, Origin, decode, with_few_headers
from rmb_peer.bridges.core.signatures import Signing, Verifier
from rmb_peer.bridges.core.subjects import SUBJECT_BYTES_MAX, BadSubject, check_filter
from rmb_peer.protocol.bounded_parser import BoundedParser, why_unreadable
from rmb_peer.protocol.pb.bridge_pb2 import KeyList, MessagesAnswer, MessagesQuestion

MESSAGES = "bridge.messages"
"""Command that requests the messages of a stream."""

ANSWER_BYTES = 1024 * 1024
"""Maximum total size of the stream messages in one response, unless a single message is larger."""

WAIT_S_MAX = 60.0
"""Maximum time that a long-poll request may be held open."""

GAP_S_MAX = 0.25
"""Maximum seconds for which a publisher delays a response in order to collect more new messages for it.

The time is counted from its previous response.
"""

NUMBER_MAX = 2**63 - 1
"""Largest sequence number, change number or stream creation time: they are stored as signed 64-bit integers."""

FILTERS_MAX = 256
"""Maximum number of subject filters in one request."""

SHARE_CHARACTERS_MAX = 256 * 1024
"""Maximum total length of the filters that a publisher serves to one subscription."""

_QUESTIONS = BoundedParser(MessagesQuestion, fields_max=4 * FILTERS_MAX)
_ANSWERS = BoundedParser(MessagesAnswer, fields_max=4 * RECORDS_MAX)


def share_digest(share: Sequence[str]) -> bytes:
    """Return the short form in which a request names the filters that its position holds for."""
    return hashlib.blake2s(" ".join(share).encode(), digest_size=6).digest()


@dataclass(frozen=True, slots=True)
class MessagesRequest:
    """A `bridge.messages` request for a stream's next messages, with the fields of protobuf's `MessagesQuestion`."""

    network: str
    author: bytes
    filters: tuple[str, ...]
    stream: str = ""
    incarnation_ns: int = 0
    after: int = 0
    bytes_max: int = ANSWER_BYTES
    wait_s: float = 0.0
    flow: bytes = b""
    after_time_ns: int | None = None
    start_sequence: int = 0
    start_time_ns: int = 0
    confirmed: int = 0
    packed: bool = False
    zstd: bool = False
    batch_signature: bool = False
    gap_s: float = 0.0
    wire_bytes: int = 0
    large_groups: bool = False
    share_digest: bytes = b""
    overlapping: tuple[str, ...] = ()
    left_out: tuple[LeftOut, ...] = ()
    keys: bool = False
    key_value: bool = False
    bookmark: bytes | None = None

    @property
    def signing(self) -> Signing:
        """How to sign the response: the mode with the fewest signatures that the requesting subscriber accepts."""
        if not self.packed:
            return Signing.EACH
        if self.batch_signature:
            return Signing.BATCH
        return Signing.LARGE_GROUPS if self.large_groups else Signing.GROUPS

    def to_bytes(self) -> bytes:
        """Serialize the request as protobuf."""
        return MessagesQuestion(
            network=self.network,
            author=self.author,
            filters=self.filters,
            stream=self.stream,
            incarnation_ns=self.incarnation_ns,
            after=self.after,
            bytes_max=self.bytes_max,
            wait_ms=int(self.wait_s * 1000),
            flow=self.flow,
            after_time_ns=self.after_time_ns,
            start_sequence=self.start_sequence,
            start_time_ns=self.start_time_ns,
            confirmed=self.confirmed,
            packed=self.packed,
            zstd=self.zstd,
            batch_signature=self.batch_signature,
            gap_us=int(min(self.gap_s, GAP_S_MAX) * 1e6),
            wire_bytes=self.wire_bytes,
            large_groups=self.large_groups,
            share_digest=self.share_digest,
            overlapping=self.overlapping[:FILTERS_MAX],
            left_out=[one._asdict() for one in self.left_out],
            keys=self.keys,
            key_value=self.key_value,
            bookmark=self.bookmark,
        ).SerializeToString()

    @classmethod
    def from_bytes(cls, data: bytes) -> "MessagesRequest":
        """Parse a request, and clamp its sizes and times to their limits.

        Raises:
            BadRecord: the request is malformed.
        """
        try:
            request = _QUESTIONS.parse(data)
            filters = tuple(check_filter(one) for one in request.filters[:FILTERS_MAX])
            overlapping = tuple(check_filter(one) for one in request.overlapping[:FILTERS_MAX])
            left_out = tuple(
                LeftOut(tuple(map(check_filter, one.filters)), tuple(map(check_filter, one.excluded)), one.through)
                for one in request.left_out
                if one.filters
            )
        except DecodeError as error:
            raise BadRecord(why_unreadable(error, "the request")) from None
        except BadSubject as error:
            raise BadRecord(f"the request has an invalid filter: {error}") from None
        if len(request.author) != AUTHOR_BYTES or not filters or len(request.filters) > FILTERS_MAX:
            raise BadRecord(f"a request must name an author and 1 to {FILTERS_MAX} filters")
        if request.after > NUMBER_MAX:
            raise BadRecord(f"expected a sequence of at most {NUMBER_MAX}, not {request.after}")
        return cls(
            request.network,
            request.author,
            filters,
            request.stream,
            request.incarnation_ns,
            request.after,
            max(1, min(request.bytes_max or ANSWER_BYTES, ANSWER_BYTES)),
            min(request.wait_ms / 1000, WAIT_S_MAX),
            request.flow[:32],
            request.after_time_ns if request.HasField("after_time_ns") else None,
            request.start_sequence,
            request.start_time_ns,
            min(request.confirmed, request.after),
            request.packed,
            request.zstd,
            request.batch_signature,
            min(request.gap_us / 1e6, GAP_S_MAX),
            request.wire_bytes,
            request.large_groups,
            request.share_digest,
            overlapping,
            left_out,
            keys=request.keys,
            key_value=request.key_value,
            bookmark=request.bookmark if request.HasField("bookmark") else None,
        )


@dataclass(frozen=True, slots=True)
class Reply:
    """A `bridge.messages` response with stream messages (`records`), each as its encoding and its signature.

    The fields are those of the protobuf message `MessagesAnswer`.
    """

    stream: str = ""
    incarnation_ns: int = 0
    after: int = 0
    records: Sequence[tuple[bytes, bytes]] = ()
    through: int = 0
    first: int = 0
    pending: int = 0
    streams: Sequence[str] = field(default=())
    through_time_ns: int = 0
    moved: bool = False
    removed: int = 0
    packed: Packed | None = None
    turn: int = 0
    held_s: float = 0.0
    share: tuple[str, ...] = ()
    keys: KeyPage | None = None
    bookmark: bytes = b""
    earlier_author: bytes = b""
    hops: int = 0

    @property
    def count(self) -> int:
        """The number of stream messages in this response, in either of its two encodings."""
        return len(self.records) if self.packed is None else self.packed.records

    def unpacked_bytes(self, question: MessagesRequest) -> int:
        """Return how many bytes this response's encoded messages take once they are unpacked.

        Nothing is decompressed: the sizes that the response declares are used. `question` is the request that was
        answered.
        """
        if self.packed is None:
            return sum(len(data) for data, _ in self.records)
        shared_bytes = sum(map(len, self._origin(question).around_place()))
        return (self.packed.plain_bytes or len(self.packed.body)) + self.packed.records * shared_bytes

    def _origin(self, question: MessagesRequest) -> Origin:
        return Origin(question.network, question.author, question.stream, self.incarnation_ns)

    def to_bytes(self) -> bytes:
        """Serialize the response as protobuf."""
        answer = MessagesAnswer(
            stream=self.stream,
            incarnation_ns=self.incarnation_ns,
            after=self.after,
            through=self.through,
            first=self.first,
            pending=self.pending,
            streams=self.streams,
            through_time_ns=self.through_time_ns,
            moved=self.moved,
            removed=self.removed,
            turn=self.turn,
            held_us=int(self.held_s * 1e6),
            share=self.share,
            keys=None if self.keys is None else _key_list(self.keys),
            bookmark=self.bookmark,
            earlier_author=self.earlier_author,
            hops=self.hops,
        )
        if self.packed is not None:
            packed = answer.packed
            packed.count, packed.signing, packed.body, packed.plain_bytes = self.packed
        for record, signature in self.records:
            answer.records.add(record=record, signature=signature)
        return answer.SerializeToString()

    @classmethod
    def from_bytes(cls, data: bytes) -> "Reply":
        """Parse a response.

        Raises:
            BadRecord: the response is malformed.
        """
        try:
            response = _ANSWERS.parse(data)
            if sum(map(len, response.share)) > SHARE_CHARACTERS_MAX:
                raise BadRecord(f"the served filters have more than {SHARE_CHARACTERS_MAX} characters")
            share = tuple(check_filter(one) for one in response.share)
        except BadSubject as error:
            raise BadRecord(f"the response has an invalid filter: {error}") from None
        except DecodeError as error:
            raise BadRecord(why_unreadable(error, "the response")) from None
        packed = response.packed
        if packed.count > RECORDS_MAX or packed.plain_bytes > PLAIN_BYTES_MAX:
            raise BadRecord(f"a response may have {RECORDS_MAX} packed records and {PLAIN_BYTES_MAX} compressed bytes")
        return cls(
            response.stream,
            response.incarnation_ns,
            response.after,
            [(one.record, one.signature) for one in response.records],
            response.through,
            response.first,
            response.pending,
            list(response.streams),
            response.through_time_ns,
            response.moved,
            response.removed,
            Packed(packed.count, packed.signing, packed.body, packed.plain_bytes) if packed.count else None,
            response.turn,
            response.held_us / 1e6,
            share,
            keys=_key_page(response.keys, response.first) if response.HasField("keys") else None,
            bookmark=response.bookmark[:64],
            earlier_author=response.earlier_author[:AUTHOR_BYTES],
            hops=response.hops,
        )

    def verified(self, question: MessagesRequest) -> tuple[VerifiedResponse, dict[int, bytes]]:
        """Decode the stream messages in this response, and verify them against the request `question`.

        Return the decoded response, and each message's signature or digest by its stream sequence number.

        Raises:
            BadRecord: a message has a bad signature, or is not of the requested author, network and stream.
        """
        if self.packed is None:
            records = with_few_headers(decode(data) for data, _ in self.records)
            if any(record[:3] != (question.network, question.author, question.stream) for record in records):
                raise BadRecord("a record of another author, network or stream")
            encoded = [data for data, _ in self.records]
            proofs = [signature for _, signature in self.records]
            Verifier(question.author).check_all(encoded, proofs, Signing.EACH)
        elif self.packed.signing == Signing.BATCH and not question.batch_signature:
            raise BadRecord("expected a signature for each record, not one for the whole response")
        else:
            records, proofs = unpack(self._origin(question), self.packed)
        signatures = {record.sequence: proof for record, proof in zip(records, proofs, strict=True)}
        answer = VerifiedResponse(
            self.incarnation_ns, self.after, records, self.through, self.first, self.pending, self.through_time_ns
        )
        return answer, signatures


def _key_list(page: KeyPage) -> KeyList:
    revisions = [revision._asdict() for revision in page.revisions]
    return KeyList(
        filters=page.filters, revisions=revisions, last=page.last, more=page.more, is_confirmed=page.is_confirmed
    )


def _key_page(keys: KeyList, first: int) -> KeyPage:
    try:
        filters = tuple(check_filter(filter_) for filter_ in keys.filters[:FILTERS_MAX])
    except BadSubject as error:
        raise BadRecord(f"the list of keys has an invalid filter: {error}") from None
    revisions = [  # a longer subject is never copied
        Revision(entry.subject[: SUBJECT_BYTES_MAX + 1], entry.sequence, entry.time_ns, entry.is_deleted)
        for entry in keys.revisions
    ]
    return KeyPage(filters, revisions, keys.last, keys.more, first, keys.is_confirmed)
