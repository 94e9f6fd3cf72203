"""The fields with which an entry of a `ret` list names its destination. No I/O."""

import orjson

from rmb_peer.protocol.groups import MARK
from rmb_peer.queues.base import PendingRequest

BESIDE_NAMES = "#"
"""`PendingRequest.written` for the twin ids of a request that also has site names."""


def is_extended(request: PendingRequest) -> bool:
    """Return whether outcomes get `dst` and `explanation`: not if `rmb-rs` accepts the request too."""
    return request.wants_json or bool(request.written)


def with_destination(entry: bytes, destination: int | str | None, member: str = "", expected: int = 0) -> bytes:
    """Add `dst` to a serialised entry, if it is known. An error for a whole group is its only outcome."""
    if not destination:
        return entry
    if isinstance(destination, int) or not destination.startswith(MARK):
        return b'%b,"dst":%b}' % (entry[:-1], orjson.dumps(destination))
    fields = {"dst": destination, **({"member": member} if member else {}), "expected": expected or 1}
    return b"%b,%b" % (entry[:-1], orjson.dumps(fields)[1:])


def addressed(entry: bytes, request: PendingRequest, twin: int = 0) -> bytes:
    """Like `with_destination`, for a recorded request. `twin` is needed only if that has several destinations."""
    if not is_extended(request):
        return entry
    if len(request.destinations) == 1:
        twin = request.destinations[0]
    site = twin if request.written in ("", BESIDE_NAMES) else request.written
    return with_destination(entry, site, request.member, request.expected)
