"""Cancellation of a request by its uid or key, through `msgbus.system.cancel` or in order with the sends."""

import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

import orjson

from rmb_peer.protocol.lifetime import LIFETIME_S_MAX
from rmb_peer.queues import keys
from rmb_peer.queues.codec.cancel_messages import (
    CAN_CANCEL,
    CancelResult,
    cancel_json,
    parse_cancellation,
    read_confirmation,
)
from rmb_peer.queues.codec.durable_fields import KEY_BYTES_MAX, is_key
from rmb_peer.queues.codec.messages import MalformedMessage
from rmb_peer.queues.codec.program_side import ordered_cancellation_json
from rmb_peer.queues.keys import CLIENT_LIST_PREFIX
from rmb_peer.sdk.calls import check_timeout
from rmb_peer.sdk.durable import NOT_SUPPORTED, TOO_OLD
from rmb_peer.sdk.errors import GatewayError, StoreUnavailable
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
    "the local gateway has not responded yet: it is busy or stopped, which `rmb-peer status` shows; "
    "the cancellation stays queued"
)

_FIRST_LINE_BYTES = 200
_POP_S_MIN = 0.01  # BRPOP takes a shorter timeout for none
_LATE_S = LIFETIME_S_MAX + 60


def checked_cancellation(
    uid: str | None,
    key: str | None,
    sites: Sequence[int | str],
    command: str | None,
    confirm: str | None = None,
    references: Sequence[str] = (),
) -> bytes:
    """Return the entry for the arguments of `Client.cancel`. Raises `ValueError` if they are invalid."""
    if (uid is None) == (key is None):
        raise ValueError("give either a uid or a key")
    if key is not None and not is_key(key):
        raise ValueError(f"a key is a string of 1 to {KEY_BYTES_MAX} bytes")
    if key is not None and (not sites or isinstance(sites, str) or command is not None):
        raise ValueError('a key needs a list of sites, such as sites=["lisbon"], and no command')
    entry = cancel_json(uid=uid, key=key, confirm=confirm, sites=sites, command=command, references=references)
    try:
        parse_cancellation(entry)
    except MalformedMessage as error:
        raise ValueError(str(error)) from None
    return entry


def check_in_order(uid: str | None, key: str | None, sites: Sequence[int | str], command: str | None) -> str:
    """Return the key of a cancellation with `in_order`. Raises `ValueError` if its arguments are invalid."""
    if key is None:
        raise ValueError("to cancel in order, give a key instead of a uid")
    checked_cancellation(uid, key, sites, command)
    return key


async def cancel_request(
    url: str,
    address: StoreAddress,
    uid: str | None,
    sites: Sequence[int | str],
    command: str | None,
    timeout_s: float,
    *,
    key: str | None = None,
    references: Sequence[str] = (),
) -> list[CancelResult]:
    """Cancel a request and return one result per destination; see `Client.cancel`.

    `url` and `address` name the gateway's Redis. For `references`, see `Cancellation`.
    """
    check_timeout(timeout_s)
    confirm = CLIENT_LIST_PREFIX + uuid.uuid4().hex
    entry = checked_cancellation(uid, key, sites, command, confirm, references)
    progress = _Progress()
    async with blocking_connection(url, address, timeout_s) as redis:
        end_s = time.monotonic() + timeout_s
        await call_despite_full(call_of(redis), "LPUSH", keys.CANCELLATIONS, entry)  # it frees memory
        await _collect(redis, confirm, progress, end_s)
        features = await redis.call(("GETRANGE", keys.WORKER_SCRIPT, 0, _FIRST_LINE_BYTES)) if references else b""
    results = progress.results(uid, timeout_s)
    ignores_references = features and CAN_CANCEL.encode() not in features
    if ignores_references or (key is not None and any(result.outcome == "invalid" for result in results)):
        raise GatewayError(TOO_OLD, code=NOT_SUPPORTED)
    return results


async def cancel_in_order(
    url: str,
    address: StoreAddress,
    push: Callable[[bytes], Awaitable[None]],
    key: str,
    sites: Sequence[int | str],
    timeout_s: float,
) -> list[CancelResult]:
    """Cancel a key through the gateway's input list, and return one result per site.

    `push` must not repeat an entry that Redis may have stored: the repeat could cancel a later message.
    """
    confirm = CLIENT_LIST_PREFIX + uuid.uuid4().hex
    distinct = list(dict.fromkeys(sites))
    progress = _OrderedProgress(len(distinct))
    end_s = time.monotonic() + timeout_s
    await push(ordered_cancellation_json(key, distinct, confirm))
    async with blocking_connection(url, address, timeout_s) as redis:
        await _collect(redis, confirm, progress, end_s)
    return progress.results(None, timeout_s)


class _Progress:
    """The results of a cancellation so far. The first entry of its `confirm` list has one for each site."""

    def __init__(self, expected: int = 1) -> None:
        self._expected = expected
        self._results: dict[object, CancelResult] = {}

    def record(self, entry: bytes) -> None:
        for result in read_confirmation(entry):
            subject = self._subject(result)
            if subject not in self._results or self._results[subject].outcome == "sent":
                self._results[subject] = result

    def is_complete(self) -> bool:
        return len(self._results) >= self._expected and all(one.outcome != "sent" for one in self._results.values())

    def results(self, uid: str | None, timeout_s: float) -> list[CancelResult]:
        """Return the results at the end of the wait. What is still open then is "unconfirmed"."""
        silent = (
            f"no response within {timeout_s:g} s: the site is offline or overloaded, or does not support cancellation; "
            "an offline site gets the cancellation when it returns"
        )
        results = [
            replace(result, outcome="unconfirmed", detail=silent) if result.outcome == "sent" else result
            for result in self._results.values()
        ]
        if len(results) < self._expected:
            results.append(CancelResult(uid, None, "unconfirmed", NOT_TAKEN))
        return results

    def _subject(self, result: CancelResult) -> object:
        """Return what a result shares with the one that completes it."""
        return result.site


class _OrderedProgress(_Progress):
    """The results of a cancellation in the input list. Each site has its own entries, and a rejection is an error."""

    def record(self, entry: bytes) -> None:
        if "results" not in orjson.loads(entry):  # the arguments are valid, so the gateway lacks this request
            raise GatewayError(TOO_OLD, code=NOT_SUPPORTED)
        super().record(entry)

    def _subject(self, result: CancelResult) -> object:
        """A site that is listed by its name and its id has two results. One without a uid has no sequel."""
        return (result.site, result.uid or len(self._results))


@asynccontextmanager
async def blocking_connection(url: str, address: StoreAddress, timeout_s: float) -> AsyncIterator[StoreClient]:
    """Provide a connection that can block for `timeout_s`, and turn its errors into `StoreUnavailable`."""
    redis = StoreClient(address, answer_s_max=timeout_s + ANSWER_S_MAX)
    try:
        yield redis
    except exceptions.away() as error:
        raise StoreUnavailable(public_url(url), reason_of(error)) from None
    finally:
        await redis.close()


async def _collect(redis: StoreClient, confirm: str, progress: _Progress, end_s: float) -> None:
    """Read the list `confirm` until all results are final, or until the monotonic time `end_s`."""
    while not progress.is_complete() and (left_s := end_s - time.monotonic()) > 0:
        if popped := await redis.call(("BRPOP", confirm, max(left_s, _POP_S_MIN))):
            progress.record(popped[1])
    if not progress.is_complete():  # a late confirmation must not leave a list behind
        with exceptions.suppress_away():
            await redis.call(("SET", confirm, keys.CALLER_GONE, "EX", _LATE_S))
