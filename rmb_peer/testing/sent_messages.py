"""What two gateways would know of a fake client's durable messages: keys, times, versions and cancellations."""

import asyncio
import math
import secrets
import time
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import NamedTuple

from rmb_peer.queues.codec.cancel_messages import HAS_RUN, CancelResult
from rmb_peer.queues.codec.durable_fields import KEY_BYTES_MAX, STILL_SUPERSEDES
from rmb_peer.queues.codec.tracking import Query, Row
from rmb_peer.sdk.calls import Outcome
from rmb_peer.sdk.errors import BAD_REQUEST, CallError, ServiceError
from rmb_peer.sdk.handling import Request

_KEY_USED = 409


@dataclass(slots=True, eq=False)
class SentMessage:
    """A durable message of a fake client.

    Attributes:
        site: its destination, as the sender wrote it.
        request: what its handler gets.
        not_before: its time, if it is scheduled.
        replaces: whether it was sent as a replacement.
        file_hash: the hash of its file, which counts as a part of its payload.
        run: the task of its handler, once that has started.
        follows_run: whether a handler has had an earlier version with its key.
        key: its key as the sender wrote it, or empty.
        is_cancelled: whether a cancellation or a later version has ended it.
        since_s: the Unix time of its last change of state.
    """

    site: int | str
    request: Request
    not_before: datetime | None
    replaces: bool
    file_hash: bytes = b""
    run: asyncio.Task[Outcome] | None = None
    follows_run: bool = False
    key: str = ""
    is_cancelled: bool = False
    since_s: float = field(default_factory=time.time)

    @property
    def content(self) -> tuple[bytes, bytes]:
        """What an exact repeat has too."""
        return self.request.payload, self.file_hash

    @property
    def due_s(self) -> float:
        """Its Unix time, or 0."""
        return 0 if self.not_before is None else self.not_before.timestamp()

    def start(self, run: asyncio.Task[Outcome]) -> asyncio.Task[Outcome]:
        """Record the task of its handler, and return it."""
        self.run, self.since_s = run, time.time()
        run.add_done_callback(lambda _: setattr(self, "since_s", time.time()))
        return run

    def mark_cancelled(self) -> None:
        """Give it the state "cancelled"."""
        self.is_cancelled, self.since_s = True, time.time()


class _Generation(NamedTuple):
    """The key that messages carry at present, and their version if `supersede` has set it and they all have it.

    `finished` is the result that a cancellation repeats, if the last message has run and only cancellations followed.
    `follows_run` is set if a handler has had a message of an earlier generation.
    The gateway's `durable/generations.py` needs protobuf, which rmb-peer-client does not install.
    """

    key: str
    version: bytes = b""
    finished: CancelResult | None = None
    follows_run: bool = False


class SentMessages:
    """The messages of one fake client. A key never expires."""

    def __init__(self) -> None:
        self._by_uid: dict[str, SentMessage] = {}  # the uid of a repeat leads to the first message
        self._by_key: dict[tuple[int | str, str | None], SentMessage] = {}
        self._all: list[SentMessage] = []  # in the order of sending, without repeats
        self._generations: dict[tuple[int | str, str | None], _Generation] = {}  # by the key without a suffix

    def waiting(self) -> list[SentMessage]:
        """Return the messages that no handler has had, in the order in which they would run."""
        distinct = dict.fromkeys(self._by_uid.values())
        return sorted((one for one in distinct if one.run is None), key=lambda one: one.due_s)

    def rows(self, query: Query) -> list[Row]:
        """Return the rows that a gateway would select."""
        messages = self._all
        if query.key:
            messages = list({str(one.site): one for one in messages if one.key == query.key}.values())
        sites = set(map(str, query.sites))
        rows = (_row_of(one, is_by_key=bool(query.key)) for one in messages if not sites or str(one.site) in sites)
        return [row for row in rows if query.selects(row, time.time())]

    def add(self, message: SentMessage, keep_s: int, *, supersedes: bool = False) -> SentMessage:
        """Store a message under its key's present suffix and return it, or return the earlier one that it repeats.

        Raises:
            ServiceError: a gateway would reject it: the sender's with code 400, or the receiver's with 409.
        """
        key = message.request.key
        ahead_s = math.ceil(message.due_s - time.time())
        if ahead_s > keep_s:
            text = f"`not_before` is {ahead_s} s ahead, but `keep` ends in {keep_s} s"
            if supersedes and key is not None:
                self._key_for(message, key, supersedes)
                text += f". {STILL_SUPERSEDES}"
            raise ServiceError(BAD_REQUEST, text)
        if key is not None:
            message.key = key
            message.request = replace(message.request, key=self._key_for(message, key, supersedes))
            message.follows_run = self._generation(message.site, key).follows_run
        request = message.request
        holder = self._by_key.get((message.site, request.key), message)
        if holder.request.command != request.command:
            raise ServiceError(_KEY_USED, f"its key was already used for another command than {request.command!r}")
        if message.replaces and not _is_same_replacement(holder, message):
            if holder.run is not None:
                raise ServiceError(_KEY_USED, "a worker has already had the message that it was to replace")
            self._remove(holder)
            holder = message
        if holder is message:
            self._all.append(message)
        self._by_uid[request.uid] = holder
        if request.key is not None:
            self._by_key[message.site, request.key] = holder
        return holder

    def cancel_uid(self, uid: str) -> CancelResult:
        """Cancel a message and its repeats. The uid of a repeat leaves the first message."""
        message = self._by_uid.get(uid)
        if message is None or _has_ended(message):
            return CancelResult(uid, None, "unknown")
        if message.request.uid == uid:
            return self._cancel(message)
        del self._by_uid[uid]
        detail = f"it only repeated the key of an earlier message: cancel that one ({message.request.uid})"
        return CancelResult(uid, message.site, "unconfirmed", detail)

    def cancel_key(self, site: int | str, key: str | None) -> CancelResult:
        """Cancel the unfinished message with this key, and its repeats."""
        message = self._by_key.get((site, key and self._generation(site, key).key))
        if message is not None and _has_run(message):
            return CancelResult(message.request.uid, site, "finished", HAS_RUN)
        if message is None or _has_ended(message):
            return CancelResult(None, site, "unknown")
        return self._cancel(message)

    def cancel_in_order(self, site: int | str, key: str) -> CancelResult:
        """Cancel like `cancel_key`, and let any later message with this key run."""
        return self._begin_generation(site, key, b"")

    def _generation(self, site: int | str, key: str) -> _Generation:
        return self._generations.get((site, key), _Generation(key))

    def _key_for(self, message: SentMessage, key: str, supersedes: bool) -> str:
        """Let a new message begin or join a generation, and return the key that it carries."""
        generation = self._generation(message.site, key)
        version = _version_of(message)
        if supersedes and (
            version != generation.version or _has_failed(self._by_key.get((message.site, generation.key)))
        ):
            self._begin_generation(message.site, key, version)
        elif version != generation.version:
            self._generations[message.site, key] = _Generation(generation.key, follows_run=generation.follows_run)
        return self._generation(message.site, key).key

    def _begin_generation(self, site: int | str, key: str, version: bytes) -> CancelResult:
        """Give a key a new suffix, and return the result of cancelling the message with the previous one."""
        ended = self._generation(site, key)
        last = self._by_key.get((site, ended.key))
        follows_run = ended.follows_run or (last is not None and last.run is not None)
        result = ended.finished or self.cancel_key(site, key)
        if last is not None and _has_failed(last):
            last.mark_cancelled()
        finished = result if result.outcome == "finished" and not version else None
        suffix = "#" + secrets.token_hex(8)
        start = key.encode()[: KEY_BYTES_MAX - len(suffix)].decode(errors="ignore")
        self._generations[site, key] = _Generation(start + suffix, version, finished, follows_run)
        return result

    def _cancel(self, message: SentMessage) -> CancelResult:
        if message.run is None:
            self._remove(message)
            return CancelResult(message.request.uid, message.site, "removed", may_have_run=message.follows_run)
        message.run.cancel()
        message.mark_cancelled()
        return CancelResult(message.request.uid, message.site, "stopped")

    def _remove(self, message: SentMessage) -> None:
        message.mark_cancelled()
        self._by_uid = {uid: one for uid, one in self._by_uid.items() if one is not message}
        self._by_key.pop((message.site, message.request.key), None)


def _row_of(message: SentMessage, *, is_by_key: bool) -> Row:
    run, why, work = message.run, "", ""
    if message.is_cancelled or (run is not None and run.cancelled()):
        state = "cancelled"
        if is_by_key:
            work = "may be done" if run or message.follows_run else "not run"
    elif run is None:
        state = "scheduled"
    elif _has_failed(message):
        state, why, work = "failed", str(run.exception() or run.result()), "failed"
    else:
        state = "handled" if run.done() else "delivered"
    names = message.key, message.request.uid, message.request.command
    return Row(str(message.site), state, int(message.since_s), why, work, *names, math.ceil(message.due_s) or None)


def _version_of(message: SentMessage) -> bytes:
    return f"{math.ceil(message.due_s)} {message.request.command} {message.content!r}".encode()


def _is_same_replacement(first: SentMessage, second: SentMessage) -> bool:
    is_same_time = math.ceil(first.due_s) == math.ceil(second.due_s)
    return first.replaces and is_same_time and first.content == second.content


def _has_run(message: SentMessage) -> bool:
    return message.run is not None and message.run.done() and not message.run.cancelled()


def _has_failed(message: SentMessage | None) -> bool:
    run = message.run if message is not None and _has_run(message) else None
    return run is not None and (run.exception() is not None or isinstance(run.result(), CallError))


def _has_ended(message: SentMessage) -> bool:
    return message.run is not None and message.run.done()
