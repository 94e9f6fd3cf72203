"""A compact form of the records in one response, which leaves out what the subscriber can work out (spec bridge 2.2).

Author, network, stream and incarnation are the same in all records, and Merkle paths follow from the records. The rest
is arranged so that it compresses well: a table of numbers, then the contents of all records, then the signatures.
"""

import struct
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from typing import NamedTuple

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.records import PLACE, PLACE_AT, Origin, Record, decode_content, with_few_headers
from rmb_peer.bridges.core.signatures import Signing, Verifier
from rmb_peer.protocol.compression import BadCompression, compress, decompress

RECORDS_MAX = 8192
"""Maximum number of records in one packed response."""

PLAIN_BYTES_MAX = 8 * 1024 * 1024
"""Maximum bytes of a response's records for which compression is used.

The size is measured before compression. A larger response is sent uncompressed.
"""

_ROW = struct.Struct(">QQIH")  # steps of sequence and time, sizes of content and signature
_MASK = 2**64 - 1


class Packed(NamedTuple):
    """All stream messages of one response in a single compact encoding, which may be compressed.

    The fields are those of the protobuf message `PackedRecords`.
    """

    records: int
    signing: int
    body: bytes
    plain_bytes: int = 0


def pack(origin: Origin, records: Sequence[tuple[bytes, bytes]], signing: Signing, *, may_compress: bool) -> Packed:
    """Combine the messages of one response from the stream `origin` into a single compact encoding.

    `records` holds (encoded message, signature) pairs. `signing` is the mode in which the signatures were made.
    """
    content_at = PLACE_AT + PLACE.size + len(origin.around_place()[1])
    rows = []
    last_sequence = 0
    last_ns = 0
    for data, signature in records:
        sequence, time_ns = PLACE.unpack_from(data, PLACE_AT)
        steps = (sequence - last_sequence) & _MASK, (time_ns - last_ns) & _MASK
        rows.append(_ROW.pack(*steps, len(data) - content_at, len(signature)))
        last_sequence = sequence
        last_ns = time_ns
    contents = [memoryview(data)[content_at:] for data, _ in records]
    body = b"".join([_transposed(b"".join(rows), _ROW.size), *contents, *(signature for _, signature in records)])
    frame = compress(body) if may_compress and len(body) <= PLAIN_BYTES_MAX else None
    return Packed(len(records), signing, body) if frame is None else Packed(len(records), signing, frame, len(body))


def unpack(origin: Origin, packed: Packed) -> tuple[list[Record], list[bytes]]:
    """Decode and verify the messages in `packed`, the compact encoding of one response from the stream `origin`.

    Return the records, and the proof to store with each: its signature or digest, from `Verifier.check_all`.

    Raises:
        BadRecord: the records are malformed, larger than stated, or are not signed by the author.
    """
    body = _plain_body(packed)
    count = packed.records
    table_bytes = count * _ROW.size
    if table_bytes > len(body):
        raise BadRecord("the table of the packed records is truncated")
    rows = _ROW.iter_unpack(_transposed(body[:table_bytes], count))
    steps, steps_ns, sizes, signature_sizes = zip(*rows, strict=True)
    bounds = list(accumulate(sizes + signature_sizes, initial=table_bytes))
    if bounds[-1] != len(body):
        raise BadRecord("the packed records do not have the sizes that their table gives")
    parts = [body[start:end] for start, end in pairwise(bounds)]
    del body
    before, after = origin.around_place()
    network, author, stream, incarnation_ns = origin
    encoded = []

    def decoded() -> Iterator[Record]:
        sequence = time_ns = 0
        for step, step_ns, content in zip(steps, steps_ns, parts, strict=False):
            sequence = (sequence + step) & _MASK
            time_ns = (time_ns + step_ns) & _MASK
            encoded.append(b"".join((before, PLACE.pack(sequence, time_ns), after, content)))
            yield Record(network, author, stream, incarnation_ns, sequence, time_ns, *decode_content(content))

    records = with_few_headers(decoded())
    return records, Verifier(author).check_all(encoded, parts[count:], packed.signing)


def _plain_body(packed: Packed) -> bytes:
    if not packed.plain_bytes:
        return packed.body
    try:
        return decompress(packed.body, packed.plain_bytes)
    except BadCompression as error:
        raise BadRecord(str(error)) from None


def _transposed(table: bytes, row_bytes: int) -> bytes:
    """Return a table column by column: the first byte of every row, then the second byte of every row, and so on."""
    return b"".join([table[at::row_bytes] for at in range(row_bytes)])
