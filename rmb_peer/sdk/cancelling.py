"""Cancellation of a request by its uid or key, through the list `msgbus.system.cancel`."""

import time
import uuid
from collections.abc import Sequence
from dataclasses import replace

from rmb_peer.protocol.lifetime import LIFETIME_S_MAX
from rmb_peer.queues import keys
from rmb_peer.queues.codec.cancel_messages import CancelResult as CancelResult
from rmb_peer.queues.codec.cancel_messages import cancel_json, parse_cancellation, read_confirmation
from rmb_peer.queues.codec.durable_fields import KEY_BYTES_MAX, is_key
from rmb_peer.queues.codec.messages import MalformedMessage
from rmb_peer.sdk.calls import check_timeout
from rmb_peer.sdk.durable import NOT_SUPPORTED
from rmb_peer.sdk.errors import GatewayError, StoreUnavailable
from rmb_peer.sdk.reply_lists import REPLY_LIST_PREFIX
from rmb_peer.store import exceptions
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.errors import reason_of
from rmb_peer.store.full import call_despite_full, call_of
from rmb_peer.store.url import public_url

CANCEL_S_DEFAULT = 5.0
"""Default seconds to wait for the sites to confirm a cancellation."""

NOT_TAKEN = (
    "the local gateway has not responded yet: it is busy, stopped or older than 0.3.0, which `rmb-peer status` shows; "
    "the cancellation stays queued"
)

_NO_KEYS = "nothing was cancelled: the local gateway cannot cancel by key; upgrade it to 0.9.0, or give the uid"
_POP_S_MIN = 0.01  # BRPOP takes a shorter timeout for none
_LATE_S = LIFETIME_S_MAX + 60


def checked_cancellation(
    uid: str | None, key: str | None, sites: Sequence[int | str], command: str | None, confirm: str | None = None
) -> bytes:
    """Return the entry for the arguments of `Client.cancel`. Raises `ValueError` if they are invalid."""
    if (uid is None) == (key is None):
        raise ValueError("give either a uid or a key")
    if key is not None and not is_key(key):
        raise ValueError(f"a key is a string of 1 to {KEY_BYTES_MAX} bytes")
    if key is not None and (not sites or isinstance(sites, str) or command is not None):
        raise ValueError('a key needs a list of sites, such as sites=["lisbon"], and no command')
    entry = cancel_json(uid=uid, key=key, confirm=confirm, sites=sites, command=command)
    try:
        parse_cancellation(entry)
    except MalformedMessage as error:
        raise ValueError(str(error)) from None
    return entry


async def cancel_request(
    url: str,
    address: StoreAddress,
    uid: str | None,
    sites: Sequence[int | str],
    command: str | None,
    timeout_s: float,
    *,
    key: str | None = None,
) -> list[CancelResult]:
    """Cancel a request and return one result per destination; see `Client.cancel`.

    `url` and `address` name the gateway's Redis.
    """
    check_timeout(timeout_s)
    confirm = REPLY_LIST_PREFIX + uuid.uuid4().hex
    entry = checked_cancellation(uid, key, sites, command, confirm)
    results: dict[int | str | None, CancelResult] = {}
    redis = StoreClient(address, answer_s_max=timeout_s + ANSWER_S_MAX)
    end_s = time.monotonic() + timeout_s
    try:
        await call_despite_full(call_of(redis), "LPUSH", keys.CANCELLATIONS, entry)  # it frees memory
        while not _is_complete(results) and (left_s := end_s - time.monotonic()) > 0:
            popped = await redis.call(("BRPOP", confirm, max(left_s, _POP_S_MIN)))
            for result in read_confirmation(popped[1]) if popped else ():
                if result.site not in results or results[result.site].outcome == "sent":
                    results[result.site] = result
        if not _is_complete(results):  # a late confirmation must not leave a list behind
            with exceptions.suppress_away():
                await redis.call(("SET", confirm, keys.CALLER_GONE, "EX", _LATE_S))
    except exceptions.away() as error:
        raise StoreUnavailable(public_url(url), reason_of(error)) from None
    finally:
        await redis.close()
    if key is not None and any(result.outcome == "invalid" for result in results.values()):
        raise GatewayError(_NO_KEYS, code=NOT_SUPPORTED)
    silent = (
        f"no response within {timeout_s:g} s: the site is offline or overloaded, or does not support cancellation; "
        "an offline site gets the cancellation when it returns"
    )
    return [
        replace(result, outcome="unconfirmed", detail=silent) if result.outcome == "sent" else result
        for result in results.values()
    ] or [CancelResult(uid, None, "unconfirmed", NOT_TAKEN)]


def _is_complete(results: dict[int | str | None, CancelResult]) -> bool:
    return bool(results) and all(result.outcome != "sent" for result in results.values())
