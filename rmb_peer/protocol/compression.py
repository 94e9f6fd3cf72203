"""Zstandard compression of payloads before they are sealed, with a limit on the decompressed size.

Each payload is one independent frame without a dictionary, so its length reveals nothing about other payloads.
"""

from rmb_peer.protocol.errors import PeerError

try:
    from backports import zstd
except ImportError:  # Python 3.14 and later
    from compression import zstd  # type: ignore[import-not-found, no-redef]

BYTES_MIN = 96
"""Size in bytes below which a payload is not compressed, because zstd's framing overhead would cancel the saving."""

FAST_LINK_BYTES_PER_S = 25_000_000
"""Measured transfer rate above which compression costs more time than it saves."""

_LEVEL = 1
_SAMPLE_BYTES = 4096
_SAMPLES = 4
_WINDOW_LOG_MAX = 23  # a frame cannot make the decoder allocate more than 8 MiB of history


class BadCompression(PeerError):
    """A compressed payload that is damaged, or larger than allowed once it is decompressed."""

    code = 101


def link_gains(bytes_per_s: float | None) -> bool:
    """Return whether compression speeds up a link with this measured rate.

    `bytes_per_s` is `None` if the rate was not measured yet; the result is then True.
    """
    return bytes_per_s is None or bytes_per_s < FAST_LINK_BYTES_PER_S


def compress(data: bytes | memoryview) -> bytes | None:
    """Return `data` as one zstd frame, or `None` if that would save less than a sixteenth of its size.

    Large data is sampled first, so that encrypted or already compressed data costs almost no time.
    """
    if len(data) < BYTES_MIN:
        return None
    if len(data) > 4 * _SAMPLES * _SAMPLE_BYTES:
        step = (len(data) - _SAMPLE_BYTES) // (_SAMPLES - 1)
        if compress(b"".join(data[n * step : n * step + _SAMPLE_BYTES] for n in range(_SAMPLES))) is None:
            return None
    frame = zstd.compress(data, _LEVEL)
    return frame if len(frame) <= len(data) - len(data) // 16 else None


def decompress(frame: bytes | memoryview, bytes_max: int) -> bytes:
    """Decompress one zstd frame and return its contents.

    Decompression stops as soon as the output exceeds `bytes_max` bytes.

    Raises:
        BadCompression: the contents exceed `bytes_max`, or the input is not exactly one complete frame.
    """
    decoder = zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: _WINDOW_LOG_MAX})
    try:
        data = decoder.decompress(frame, bytes_max + 1)
    except zstd.ZstdError as error:
        raise BadCompression("the compressed payload is damaged") from error
    if len(data) > bytes_max:
        raise BadCompression(f"the decompressed payload exceeds the limit of {bytes_max} bytes")
    if not decoder.eof or decoder.unused_data:
        raise BadCompression("the compressed payload is truncated, or followed by other data")
    return data
