"""The `rmb.cancel` requests that a gateway pushes onto its own input list, and what their `ref` says. No I/O."""

import time
from typing import NamedTuple

import orjson

from rmb_peer.protocol.cancellation import CANCEL_COMMAND, CancelRequest, ReplacedRequest
from rmb_peer.protocol.lifetime import LIFETIME_S_MAX
from rmb_peer.queues import keys
from rmb_peer.queues.codec.program_side import JSON_SCHEMA, request_json

_TAG = "rmb.cancel "
"""The start of their `ref`. The rest is JSON: uid, site and `confirm` list.

Up to 0.11.0, the `ref` was all that was stored of a durable message's cancellation. Its last part then is an array of
that list, the command and the Unix time when repeats end. For a replaced message, `true` follows.
"""

_REPEATS_MAX = 10**9
"""In such an array, a number up to this counts repeats instead."""


class SiteCancellation(NamedTuple):
    """A parsed `ref`. `until_s` is 0, and `request` has only the uid, unless a release up to 0.11.0 has written it."""

    request: CancelRequest
    site: int | str
    confirm: str | None
    until_s: int = 0


def site_cancellation_json(request: CancelRequest, site: int | str, life_s: int, confirm: str | None) -> bytes:
    """Return the entry for the input list. Its response goes to the list of cancellations."""
    return request_json(
        reference=_TAG + orjson.dumps([request.uid, site, confirm]).decode(),
        command=CANCEL_COMMAND,
        expiration_s=life_s,
        payload=request.encode(),
        tags=None,
        destinations=[site],
        reply_list=keys.CANCELLATIONS,
        schema=JSON_SCHEMA,
    )


def read_reference(reference: str | None) -> SiteCancellation | None:
    """Parse the `ref` of such a request; return `None` for any other."""
    if not (reference and reference.startswith(_TAG)):
        return None
    try:
        uid, site, rest = orjson.loads(reference.removeprefix(_TAG))
        confirm, command, until_s, *is_replaced = rest if isinstance(rest, list) else (rest, None, 0)
        if 0 < until_s <= _REPEATS_MAX:
            until_s = int(time.time()) + until_s * LIFETIME_S_MAX
    except (ValueError, TypeError):
        return None
    request = (ReplacedRequest if is_replaced else CancelRequest)(str(uid), command)
    return SiteCancellation(request, site, confirm if isinstance(confirm, str) else None, until_s)
