"""The retry policy for requests that a worker left unfinished: retry with backoff, or fail with an error. No I/O.

The policy applies to every worker that uses leases, in any language (docs/guides/leases.md).
"""

import re
from dataclasses import dataclass

from rmb_peer.protocol.cancellation import CANCELLED
from rmb_peer.queues.codec.durable_fields import KEEP_S_MAX
from rmb_peer.queues.codec.program_side import Request, ReturnTo, UnreadableRequest, answer_json, read_request
from rmb_peer.queues.keys import LEASE_PREFIX, OWN_PREFIX, lease_list

PAUSE_S_FIRST = 1.0
PAUSE_S_MAX = 60.0
"""Backoff range, in seconds, for retrying a request that a worker left unfinished.

The backoff starts with the second retry, and grows exponentially. The first retry is immediate, because most workers
die for reasons unrelated to the message, such as a deployment.
"""

TRIES_S_MIN = 60
TRIES_S_MAX = 24 * 3600
"""The least lifetime assumed for a retried request, and the longest of an ordinary one (`endpoint/checks.py`)."""

TRIES_SPARE_S = 2 * 24 * 3600
"""Seconds for which the count of failed attempts outlives its request. Only it shows that a worker had the request."""

ONE_WAY_SPARE_S = 24 * 3600
"""Seconds after a one-way message's expiry within which the gateway can tell that no service took it."""

GIVEN_UP = 502
"""Error code of a request that has exhausted its retries; as in HTTP, the service behind the gateway failed."""

EXPIRED = 102
"""Error code of an expired request (spec rmb 5.9)."""

EXPIRED_TEXT = "request expired: the worker that had it ended, and no other finished it in time"

NEVER_RELEASED_TEXT = "the scheduled message expired before a worker could take it"
OPERATOR_TEXT = "the receiver's operator cancelled the"
"""The texts by which `durable/endings.py` and `durable/receiving/reports.py` recognise these two errors."""

_NAME = re.compile(
    re.escape(LEASE_PREFIX) + r"(?P<worker>[A-Za-z0-9_.-]{1,64}):(?P<slot>[A-Za-z0-9_.-]{1,16}):(?P<command>.+)", re.S
)


@dataclass(frozen=True, slots=True)
class LeaseList:
    """The parts of a lease list's Redis key. A lease list holds a request while a worker processes it.

    Attributes:
        worker: the worker's name.
        slot: distinguishes the requests that this worker handles concurrently.
        command: the request's command.
    """

    worker: str
    slot: str
    command: str

    @property
    def list_name(self) -> str:
        """The Redis key of this lease list, which holds the request that the worker is processing in this slot."""
        return lease_list(self.worker, self.slot, self.command)


@dataclass(frozen=True, slots=True)
class TryAgain:
    """The decision to requeue a request that a worker took but did not finish.

    Attributes:
        uid: the request's id; `None` if the list entry is not a valid request.
        sent_at_s: the request's timestamp, for ordering; 0 if unknown.
        tries: the number of failed attempts so far.
        pause_s: the retry delay; 0 for an immediate retry.
        remember_s: the seconds for which Redis keeps the count of failed attempts.
    """

    uid: str | None
    sent_at_s: int
    tries: int
    pause_s: float
    remember_s: int


@dataclass(frozen=True, slots=True)
class GiveUp:
    """The decision to dead-letter a request that a worker left unfinished, and to send its caller an error.

    Attributes:
        uid: the request's id; `None` if the list entry is not a valid request.
        sent_at_s: the request's timestamp, for ordering; 0 if unknown.
        reason: the reason stored with the dead letter.
        reply_list: the Redis list for the error response; "" if the request names no caller.
        answer: the error response.
    """

    uid: str | None
    sent_at_s: int
    reason: str
    reply_list: str
    answer: bytes


def with_last_error(text: str, last_error: str) -> str:
    """Add to an error's text why a worker last gave the request back, if one did."""
    return f"{text}; the last error was: {last_error}" if last_error else text


def parse_lease(name: str) -> LeaseList | None:
    """Split the key of a Redis list that holds a worker's leased request into worker, slot and command.

    Return `None` if `name` is any other key.
    """
    match = _NAME.fullmatch(name)
    return None if match is None else LeaseList(match["worker"], match["slot"], match["command"])


def fate(entry: bytes, tries: int, retries_max: int, now_s: int) -> TryAgain | GiveUp:
    """Decide whether to retry or dead-letter an entry that a worker left unfinished.

    Args:
        entry: the bytes from the service's list; an entry that is not a request is retried too.
        tries: the number of failed attempts, from 1.
        retries_max: the number of retries allowed after the first attempt.
        now_s: Unix time.
    """
    request, return_to = _read(entry)
    uid = return_to.reference if return_to else None
    sent_at_s = request.timestamp_s if request else 0
    if request is not None and request.expired(now_s):
        return _give_up(return_to, sent_at_s, now_s, EXPIRED, with_last_error(EXPIRED_TEXT, request.last_error))
    if tries > retries_max:
        which = "a worker" if tries == 1 else f"{tries} workers, one after another,"
        text = f"given up: {which} ended without finishing the request"
        return _give_up(return_to, sent_at_s, now_s, GIVEN_UP, text)
    left_s = request.timestamp_s + request.expiration_s - now_s if request else TRIES_S_MAX
    remember_s = max(TRIES_S_MIN, min(left_s, KEEP_S_MAX)) + TRIES_SPARE_S
    return TryAgain(uid, sent_at_s, tries, pause_s(tries), remember_s)


def life_s(entry: bytes, now_s: int, earlier_s: int = 0) -> int:
    """Return the seconds until a request expires. `entry` is its JSON from a service's list.

    The result is at least 1, even for an expired request. The exception is 0, which means that no expiry applies. That
    is returned if `entry` is not a valid request, or if its timestamp is before the Unix time `earlier_s`.
    A one-way message also gets 0: only its entry shows that no service has finished it.
    """
    return _life_s(_read(entry)[0], now_s, earlier_s)


def life_unless_expired(entry: bytes, now_s: int, earlier_s: int) -> int | None:
    """Return `life_s`, or `None` if the request is `overdue`. It parses the entry only once."""
    request, _ = _read(entry)
    return None if request and request.expired(now_s) else _life_s(request, now_s, earlier_s)


def _life_s(request: Request | None, now_s: int, earlier_s: int) -> int:
    if request is None or request.one_way or request.timestamp_s < earlier_s:
        return 0
    left_s = request.timestamp_s + request.expiration_s - now_s
    return max(1, min(left_s, TRIES_S_MAX))


def overdue(entry: bytes, now_s: int, *, is_untaken: bool = False) -> GiveUp | None:
    """Return the decision to dead-letter the request JSON `entry` if it expired while it waited for a retry.

    Return `None` if it has not expired by the Unix time `now_s`, or is not a valid request.
    """
    request, return_to = _read(entry)
    if request is None or not request.expired(now_s):
        return None
    text = EXPIRED_TEXT if request.attempt == 1 else "request expired before its next attempt"
    if request.is_scheduled:
        text = NEVER_RELEASED_TEXT if is_untaken else "the scheduled message expired before a worker finished it"
    return _give_up(return_to, request.timestamp_s, now_s, EXPIRED, with_last_error(text, request.last_error))


def cancellation(entry: bytes, now_s: int, noun: str = "retry") -> tuple[str, GiveUp]:
    """Return the source of a waiting request, and its end if the operator cancels it."""
    request, return_to = _read(entry)
    what = "scheduled message" if request and request.is_scheduled else noun
    text = with_last_error(f"{OPERATOR_TEXT} {what}", request.last_error if request else "")
    return return_to.source if return_to else "", _give_up(return_to, 0, now_s, CANCELLED, text)


def pause_s(tries: int) -> float:
    """Return the retry delay in seconds after `tries` failed attempts."""
    return 0.0 if tries <= 1 else min(PAUSE_S_FIRST * 2.0 ** min(tries - 2, 32), PAUSE_S_MAX)


def _read(entry: bytes) -> tuple[Request | None, ReturnTo | None]:
    try:
        request = read_request(entry)
    except UnreadableRequest as error:
        return None, error.return_to
    return request, request.return_to


def _give_up(return_to: ReturnTo | None, sent_at_s: int, now_s: int, code: int, text: str) -> GiveUp:
    if return_to is None or return_to.reply_list.startswith(OWN_PREFIX):  # an application can write the entry
        return GiveUp(None, sent_at_s, text, "", b"")
    answer = answer_json(return_to, payload=b"", schema=None, now_s=now_s, error=(code, text))
    return GiveUp(return_to.reference, sent_at_s, text, return_to.reply_list, answer)
