"""What a program published to a topic, as the payload that travels among gateways, and how topics are named."""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import blake3
from google.protobuf.message import DecodeError

from rmb_peer.gossip.core.messages import TopicId
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.names import check_topic
from rmb_peer.protocol.pb import gossip_pb2 as pb

INLINE_BYTES_MAX = 12 * 1024
"""Largest data that travels within a message."""

SCHEMA_BYTES_MAX = 2048
"""Longest content type: with the largest data it still fits into a message."""

BATCH_COUNT_MAX, BATCH_BYTES_MAX = 256, 15 * 1024
"""Publications that share a message, and so a signature."""

NUMBER_MAX = 2**53
"""Larger numbers are not exact in Redis scripts and in many JSON parsers."""

_FIELDS_BYTES_MAX = 64
_TOPIC_LABEL = b"rmb-topic-1\0"
_HASH_BYTES = 32


class Reference(NamedTuple):
    """Large data: its BLAKE3 hash and size."""

    blake3: bytes
    size_bytes: int


class Publication(NamedTuple):
    """One message to everybody who listens.

    Attributes:
        epoch: when the author began to count, in milliseconds; another one after it has lost its store.
        number: counts the author's publications to this topic from 1, also over restarts of its gateway.
        sent_at_ms: Unix time by the author's clock, in milliseconds.
        schema: content type.
        data: what the program gave; empty if there is a reference.
        reference: in place of large data.
        run: the run of the author's gateway that numbered it; 0 if the author does not say.
        run_first: the first number of that run.
    """

    epoch: int
    number: int
    sent_at_ms: int
    schema: str | None
    data: bytes
    reference: Reference | None = None
    run: int = 0
    run_first: int = 0

    @property
    def order(self) -> tuple[int, int, int]:
        """Sorts the publications of one author."""
        return self.run, self.epoch, self.number

    @property
    def sent_at_s(self) -> float:
        """The same in seconds."""
        return self.sent_at_ms / 1000


def topic_id(name: str) -> TopicId:
    """The id of a topic among gateways that has no ticket.

    Raises:
        BadRequest: no name.
    """
    check_topic(name)
    return blake3.blake3(_TOPIC_LABEL + name.encode()).digest()


def batches(publications: Iterable[Publication]) -> Iterator[list[Publication]]:
    """Group publications so that each group fits into a message, once large data is replaced by references."""
    batch: list[Publication] = []
    size_bytes = 0
    for each in publications:
        data_bytes = len(each.data) if len(each.data) <= INLINE_BYTES_MAX else _FIELDS_BYTES_MAX
        more_bytes = _FIELDS_BYTES_MAX + len((each.schema or "").encode()) + data_bytes
        if batch and (size_bytes + more_bytes > BATCH_BYTES_MAX or len(batch) == BATCH_COUNT_MAX):
            yield batch
            batch, size_bytes = [], 0
        batch.append(each)
        size_bytes += more_bytes
    if batch:
        yield batch


def encode(publication: Publication) -> bytes:
    """Its bytes."""
    return _to_wire(publication).SerializeToString()


def encode_batch(batch: Sequence[Publication]) -> bytes:
    """The bytes of one or more."""
    wire = _to_wire(batch[0])
    wire.following.extend(map(_to_wire, batch[1:]))
    return wire.SerializeToString()


def decode(content: bytes) -> Publication:
    """Read one.

    Raises:
        InvalidPayloadData: it is none.
    """
    return decode_batch(content)[0]


def decode_batch(content: bytes) -> list[Publication]:
    """Read one or more.

    Raises:
        InvalidPayloadData: one of them is none, or they are too many.
    """
    try:
        wire = pb.Publication.FromString(content)
    except DecodeError:
        raise InvalidPayloadData("no publication") from None
    if len(wire.following) >= BATCH_COUNT_MAX:
        raise InvalidPayloadData(f"a message holds at most {BATCH_COUNT_MAX} publications")
    return [_from_wire(wire), *map(_from_wire, wire.following)]


def _to_wire(publication: Publication) -> pb.Publication:
    epoch, number, sent_at_ms, schema, data, reference, run, run_first = publication
    wire = pb.Publication(epoch=epoch, number=number, sent_at_ms=sent_at_ms, schema=schema, data=data)
    wire.run, wire.run_first = run, run_first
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
    return Publication(wire.epoch, wire.number, wire.sent_at_ms, schema, wire.data, reference, wire.run, wire.run_first)
