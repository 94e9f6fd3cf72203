"""Encoding of publications (the messages that applications publish to a topic) for transport by gossip, and derivation
of topic ids from topic names.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import blake3
from google.protobuf.message import DecodeError

from rmb_peer.gossip.core.messages import TopicId
from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.names import check_topic
from rmb_peer.protocol.pb import gossip_pb2 as pb

BATCH_PAYLOAD_BYTES = 256 * 1024
"""Bytes of payloads, including large ones, at which a batch ends. A batch is confirmed or dropped as a whole."""

INLINE_BYTES_MAX = 12 * 1024
"""Maximum size of published data that is included in the gossip message itself.

For larger data only its hash and size (a `Reference`) are sent, and receivers fetch the data separately.
"""

SCHEMA_BYTES_MAX = 2048
"""Maximum length in bytes of a publication's content type.

It still fits into one gossip message together with `INLINE_BYTES_MAX` bytes of data.
"""

BATCH_COUNT_MAX = 256
BATCH_BYTES_MAX = 15 * 1024
"""Maximum number and total bytes of the publications that are sent together in one signed gossip message."""

NUMBER_MAX = 2**53
"""Largest sequence number. Larger numbers are not exact in Redis scripts and in many JSON parsers."""

_FIELDS_BYTES_MAX = 64
_TOPIC_LABEL = b"rmb-topic-1\0"
_HASH_BYTES = 32
_PUBLICATIONS = BoundedParser(pb.Publication, fields_max=16 * BATCH_COUNT_MAX)


class Reference(NamedTuple):
    """The BLAKE3 hash and size of large data that receivers fetch separately."""

    blake3: bytes
    size_bytes: int


class Publication(NamedTuple):
    """One message that an application published to a topic.

    Attributes:
        epoch: when the publisher started numbering, in milliseconds; it changes if the publisher's Redis is lost.
        number: the publisher's sequence number in this topic, from 1; it continues across gateway restarts.
        sent_at_ms: Unix time by the publisher's clock, in milliseconds.
        schema: content type.
        data: the application's data; empty if there is a reference.
        reference: the hash and size of data that is too large to include, and that receivers fetch separately.
        run: an id of the gateway process that assigned `number`, which changes when the publisher's gateway restarts; 0
            if not specified.
        run_first: the first sequence number that this gateway process assigned.
        previous_at_ms: the `sent_at_ms` of the publication before it; 0 if not specified.
    """

    epoch: int
    number: int
    sent_at_ms: int
    schema: str | None
    data: bytes
    reference: Reference | None = None
    run: int = 0
    run_first: int = 0
    previous_at_ms: int = 0

    @property
    def order(self) -> tuple[int, int, int]:
        """Key that sorts one publisher's messages in publication order.

        It consists of an id that changes when the publisher's gateway restarts, the time at which the publisher began
        numbering from 1, and the sequence number.
        """
        return self.run, self.epoch, self.number

    def local_s(self, earlier_ms: int, now_s: float) -> float:
        """Return a time by the publisher's clock in Unix seconds, corrected if that clock is ahead of ours, `now_s`.

        Return 0 if the time is after this publication's, since the clock has then been set back.
        """
        return earlier_ms / 1000 - max(0.0, self.sent_at_s - now_s) if earlier_ms <= self.sent_at_ms else 0.0

    @property
    def sent_at_s(self) -> float:
        """The send time in Unix seconds."""
        return self.sent_at_ms / 1000


def topic_id(name: str) -> TopicId:
    """Return the id of a topic that has no ticket, derived from its name.

    Raises:
        BadRequest: the topic name is invalid.
    """
    check_topic(name)
    return blake3.blake3(_TOPIC_LABEL + name.encode()).digest()


def batches(publications: Iterable[Publication]) -> Iterator[list[Publication]]:
    """Split publications (messages published to a topic) into batches that each fit into one gossip message.

    Data larger than `INLINE_BYTES_MAX` adds little to a batch's size, because only its hash and size are sent.
    """
    batch: list[Publication] = []
    size_bytes = payload_bytes = 0
    for each in publications:
        data_bytes = len(each.data) if len(each.data) <= INLINE_BYTES_MAX else _FIELDS_BYTES_MAX
        more_bytes = _FIELDS_BYTES_MAX + len((each.schema or "").encode()) + data_bytes
        is_full = len(batch) == BATCH_COUNT_MAX or payload_bytes >= BATCH_PAYLOAD_BYTES
        if batch and (is_full or size_bytes + more_bytes > BATCH_BYTES_MAX):
            yield batch
            batch = []
            size_bytes = payload_bytes = 0
        batch.append(each)
        size_bytes += more_bytes
        payload_bytes += len(each.data)
    if batch:
        yield batch


def encode(publication: Publication) -> bytes:
    """Encode one publication as protobuf."""
    return encode_batch((publication,))


def encode_batch(batch: Sequence[Publication]) -> bytes:
    """Encode one or more publications as a single payload."""
    wire = _to_wire(batch[0])
    wire.previous_at_ms = batch[0].previous_at_ms
    wire.following.extend(map(_to_wire, batch[1:]))
    return wire.SerializeToString()


def decode(content: bytes) -> Publication:
    """Decode one publication.

    Raises:
        InvalidPayloadData: the content is malformed.
    """
    return decode_batch(content)[0]


def decode_batch(content: bytes) -> list[Publication]:
    """Decode a payload that contains one or more publications.

    Raises:
        InvalidPayloadData: a publication is malformed, or there are too many.
    """
    try:
        wire = _PUBLICATIONS.parse(content)
    except DecodeError:
        raise InvalidPayloadData("malformed publication") from None
    if len(wire.following) >= BATCH_COUNT_MAX:
        raise InvalidPayloadData(f"a message holds at most {BATCH_COUNT_MAX} publications")
    return [_from_wire(wire), *map(_from_wire, wire.following)]


def _to_wire(publication: Publication) -> pb.Publication:
    epoch, number, sent_at_ms, schema, data, reference, run, run_first, _ = publication
    wire = pb.Publication(epoch=epoch, number=number, sent_at_ms=sent_at_ms, schema=schema, data=data)
    wire.run = run
    wire.run_first = run_first
    if reference is not None:
        wire.reference.blake3, wire.reference.size_bytes = reference
    return wire


def _from_wire(wire: pb.Publication) -> Publication:
    if not 1 <= wire.number <= NUMBER_MAX:
        raise InvalidPayloadData(f"publications are counted from 1 to {NUMBER_MAX}")
    reference = None
    if wire.HasField("reference"):
        reference = Reference(wire.reference.blake3, wire.reference.size_bytes)
        if len(reference.blake3) != _HASH_BYTES:
            raise InvalidPayloadData(f"a hash has {_HASH_BYTES} bytes")
    schema = wire.schema if wire.HasField("schema") else None
    if schema and len(schema.encode()) > SCHEMA_BYTES_MAX:
        raise InvalidPayloadData(f"a content type has at most {SCHEMA_BYTES_MAX} bytes")
    origin = wire.run, wire.run_first, wire.previous_at_ms
    return Publication(wire.epoch, wire.number, wire.sent_at_ms, schema, wire.data, reference, *origin)
