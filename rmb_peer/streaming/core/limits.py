"""The limits and timers of streams."""

from rmb_peer.protocol.credit import FIRST_CREDIT

WINDOW_PARTS = FIRST_CREDIT.parts
"""Maximum number of parts that are in transit or unread; well below the length limit of a reply list."""

WINDOW_BYTES = 8 * 2**20
"""Maximum payload bytes of one stream that are in transit or unread. It allows 53 MiB/s at a round trip of 150 ms."""

TRANSIT_SLACK_S = 1.5
"""Seconds of data that are added to the path's window. They cover both Redis servers, and let it grow quickly."""

TRANSIT_BYTES_MIN = 32 * 1024
SHARED_TRANSIT_BYTES_MIN = 8 * 1024
"""The first and lowest limit on the bytes in transit to one twin, and the least share of each stream."""

TWIN_BYTES = 32 * 2**20
"""The bytes that the windows of all streams to one twin share."""

TOTAL_BYTES = 64 * 2**20
"""The bytes that the windows of all streams in one direction share."""

TWIN_STREAMS_MAX = 256
"""Number of open streams from local services to one twin at which its further requests for a stream are rejected."""

STREAMS_MAX = 1024
"""Number of open streams from local services to all twins at which further requests for a stream are rejected."""

QUEUED_FACTOR = 2
"""Requests that were queued below these limits get their streams up to this multiple of them, which bounds memory.

Queued requests cannot count against the limits, because most of them get a single response and open no stream.
"""

FRAME_BYTES_MIN = 16 * 1024
FRAME_BYTES = 192 * 1024
"""Range of the size up to which parts share a frame: small on a slow path, and never that of a large envelope."""

TEXT_CHARS_MAX = 1024
"""Maximum length of a part's content type, and length at which the text of an error is cut."""

UID_CHARS_MAX = 256
"""Maximum length of the uid of a request that may get a stream. Every frame and the saved state repeat the uid."""

KEEPALIVE_S = 10.0
"""Maximum seconds between the acknowledgements of an open stream, and between the entries of its credit list."""

PROBE_S_FIRST = 1.0
PROBE_S_MAX = 5.0
"""Backoff range of the probes that are sent while parts are unacknowledged."""

READER_IDLE_S = 300.0
"""Seconds, or the request's `exp` if that is more, after which a reader that pops no part counts as gone."""


def window_bytes(budget_bytes: int, streams: int) -> int:
    """Return the window of one of `streams` streams that share `budget_bytes`."""
    return max(FIRST_CREDIT.bytes, min(WINDOW_BYTES, budget_bytes // max(1, streams)))
