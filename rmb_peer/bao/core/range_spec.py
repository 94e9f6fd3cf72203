"""Wire format of requests for ranges of 1 KiB chunks, as in the transfer protocol of iroh-blobs 0.34 (spec bao C10).

A *range spec* encodes a set of ranges as the numbers of chunks that are alternately skipped and selected. Numbers are
varints with seven bits per byte.
"""

from dataclasses import dataclass
from itertools import accumulate, pairwise

from rmb_peer.bao.core.engines.constants import CV_BYTES
from rmb_peer.bao.core.errors import BadRangeSpec
from rmb_peer.bao.core.selection import BOUNDARY_MAX, ChunkRanges
from rmb_peer.protocol.leb128 import unsigned

NUMBERS_MAX = 2**16
"""Maximum number of integers in one encoded request for ranges of a file.

A request with more is rejected as `BadRangeSpec`. No legitimate request is expected to need that many.
"""

_VARINT_BYTES_MAX = 10  # 64 bits in groups of seven


def spans_of(selection: ChunkRanges) -> list[int]:
    """Return a set of chunk ranges as run lengths: the number of chunks skipped, then selected, then skipped, and so
    on.
    """
    boundaries = selection.boundaries
    return [*boundaries[:1], *(high - low for low, high in pairwise(boundaries))]


def encode_range_spec(selection: ChunkRanges) -> bytes:
    """Encode a set of chunk ranges as varints: a count, then the lengths of alternately skipped and selected runs."""
    spans = spans_of(selection)
    return b"".join(map(unsigned, (len(spans), *spans)))


def decode_range_spec(data: bytes) -> ChunkRanges:
    """Decode a set of chunk ranges from its wire format, the varints that `encode_range_spec` writes.

    Raises:
        BadRangeSpec: the data is malformed or has trailing bytes.
    """
    reader = _Reader(data)
    selection = reader.range_spec()
    reader.end()
    return selection


@dataclass(frozen=True, slots=True)
class Request:
    """A request in the iroh-blobs transfer protocol for chunks of one blob (hashed content) or of several blobs.

    Attributes:
        root: hash of the first blob.
        specs: `(count, chunk ranges)` entries. The running sum of the counts is the index of the first blob to which an
            entry applies. It applies until the next entry starts, and the last entry applies to all remaining blobs.
    """

    root: bytes
    specs: tuple[tuple[int, ChunkRanges], ...]

    @classmethod
    def single(cls, root: bytes, selection: ChunkRanges) -> "Request":
        """Create a request for the 1 KiB chunks `selection` of the content whose BLAKE3 hash is `root`."""
        return cls(root, ((0, selection), (1, ChunkRanges())))

    def selection(self, position: int) -> ChunkRanges:
        """Return the chunks requested from blob number `position`, from 0; a request can cover several blobs."""
        current = ChunkRanges()
        starts = accumulate(count for count, _ in self.specs)
        for start, (_, selection) in zip(starts, self.specs, strict=True):
            if start > position:
                break
            current = selection
        return current

    def encoded(self) -> bytes:
        """Encode this request for ranges of content in the wire format of iroh-blobs, a file transfer protocol."""
        parts = [b"\0", self.root, unsigned(len(self.specs))]
        for count, selection in self.specs:
            parts += [unsigned(count), encode_range_spec(selection)]
        return b"".join(parts)

    @classmethod
    def decoded(cls, data: bytes) -> "Request":
        """Decode a request for ranges of content from the wire format of iroh-blobs, a file transfer protocol.

        Raises:
            BadRangeSpec: the data is malformed or has trailing bytes.
        """
        reader = _Reader(data)
        if reader.take(1) != b"\0":
            raise BadRangeSpec("a request for blobs begins with the byte 00")
        root = reader.take(CV_BYTES)
        specs = tuple((reader.varint(), reader.range_spec()) for _ in range(reader.count()))
        reader.end()
        return cls(root, specs)


class _Reader:
    """A cursor that decodes varints and sets of chunk ranges from the bytes of a message."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0
        self._numbers = 0

    def take(self, length: int) -> bytes:
        taken = self._data[self._position : self._position + length]
        if len(taken) < length:
            raise BadRangeSpec("the message ends too early")
        self._position += length
        return taken

    def varint(self) -> int:
        number = 0
        for place in range(_VARINT_BYTES_MAX):
            byte = self.take(1)[0]
            number |= (byte & 0x7F) << 7 * place
            if not byte & 0x80:
                if number > BOUNDARY_MAX:
                    break
                return number
        raise BadRangeSpec("a number is larger than 2^64 - 1")

    def count(self) -> int:
        count = self.varint()
        self._numbers += count
        if self._numbers > NUMBERS_MAX:
            raise BadRangeSpec(f"more than {NUMBERS_MAX} numbers")
        return count

    def range_spec(self) -> ChunkRanges:
        spans = [self.varint() for _ in range(self.count())]
        boundaries = tuple(accumulate(spans))
        if 0 in spans[1:]:
            raise BadRangeSpec("a boundary repeats the one before it")
        if boundaries and boundaries[-1] > BOUNDARY_MAX:
            raise BadRangeSpec("a boundary is larger than 2^64 - 1")
        return ChunkRanges(boundaries)

    def end(self) -> None:
        if self._position < len(self._data):
            raise BadRangeSpec("trailing bytes after the end of the message")
