"""A blocking wrapper around `Client`, for programs without an event loop.

    with SyncClient(wait_for_gateway=True) as client:
        print(client.call(7, "calc.add", [1, 2]).json())

An event loop runs in a background thread. Several threads may make calls concurrently, and so may the greenlets of
gevent and eventlet. A call ends at most `CLEANUP_S_MAX` after its timeout, which counts as at least one second.
"""

import atexit
import contextlib
import os
import sys
import threading
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Self, TypeVar

from rmb_peer.protocol.discovery import COMMANDS_S_DEFAULT, PEERS_DEFAULT, PROBE_S_DEFAULT, CommandList, PeerPage
from rmb_peer.queues.codec.cancel_messages import CancelResult
from rmb_peer.queues.codec.durable_fields import Stage
from rmb_peer.queues.codec.tracking import ROWS_MAX, Row
from rmb_peer.sdk import forks
from rmb_peer.sdk.background_loop import CLEANUP_S_MAX, BackgroundLoop, Overdue, Post, Stopped
from rmb_peer.sdk.calls import TIMEOUT_S_DEFAULT, TIMEOUT_S_MAX, Answer, Call, Outcome
from rmb_peer.sdk.cancelling import CANCEL_S_DEFAULT
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.discovery import PEERS_EXTRA_S
from rmb_peer.sdk.durable import KEEP_S_DEFAULT, Receipt
from rmb_peer.sdk.errors import StoreUnavailable
from rmb_peer.sdk.pending_calls import EMPTY, Progress
from rmb_peer.sdk.reply_lists import PUSH_S_MIN, TAKE_BACK_S_MAX
from rmb_peer.sdk.streams import Stream
from rmb_peer.store.url import public_url

T = TypeVar("T")

CLOSED = "this client is closed"

_UNBOUNDED_S = 7 * 24 * 3600.0  # the copy of a file is no part of a timeout, and each page of `where` has its own


class _Client(Client):
    """A client whose cleanup after a timeout fits into `CLEANUP_S_MAX`, even if Redis has stopped responding."""

    _take_back_s = PUSH_S_MIN


class SyncClient:
    """A blocking RPC client, safe to share between threads and forks. Use it as a context manager, or `close` it."""

    def __init__(
        self,
        redis_url: str | None = None,
        *,
        config: str | Path | None = None,
        cancel_abandoned: bool = False,
        wait_for_gateway: bool = False,
    ) -> None:
        """Create the client. It connects on first use; the arguments are those of `Client`.

        Raises:
            ValueError: the URL is invalid, or the configuration cannot be used.
        """
        self._client: Client = _Client(
            redis_url, config=config, cancel_abandoned=cancel_abandoned, wait_for_gateway=wait_for_gateway
        )
        self._closed = False
        self._stops_at_exit = False
        self._lock = threading.RLock()  # reentrant, because a signal handler may make calls
        self._running: BackgroundLoop | None = None
        forks.watch(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if (running := getattr(self, "_running", None)) is not None:  # it is missing if the constructor has failed
            running.abandon()

    def call(
        self,
        twin: int | str,
        command: str,
        payload: object = EMPTY,
        *,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        tag: str | None = None,
        compress: bool = False,
        unordered: bool = False,
        need_worker: bool = False,
        traceparent: str | None = None,
    ) -> Answer:
        """Send a request to one twin and block until it responds. Arguments and errors are as in `Client.call`."""
        return self._wait(
            lambda _: self._client.call(
                twin,
                command,
                payload,
                timeout_s=timeout_s,
                tag=tag,
                compress=compress,
                unordered=unordered,
                need_worker=need_worker,
                traceparent=traceparent,
            ),
            timeout_s,
        )

    def call_many(
        self, calls: Sequence[Call], *, timeout_s: float = TIMEOUT_S_DEFAULT, progress: Progress | None = None
    ) -> list[Outcome]:
        """Send calls concurrently, and block until all have ended. Return their responses and errors.

        This is the blocking form of `Client.call_many`. `progress` is called in the calling thread with each outcome,
        the number received so far and the total expected.
        """

        def begin(post: Post) -> Coroutine[Any, Any, list[Outcome]]:
            report = None if progress is None else lambda *values: post(partial(progress, *values))
            return self._client.call_many(calls, timeout_s=timeout_s, progress=report)

        return self._wait(begin, timeout_s)

    def send(
        self,
        twin: int | str,
        command: str,
        payload: object = EMPTY,
        *,
        keep_s: float = KEEP_S_DEFAULT,
        key: str | None = None,
        wait: Stage = "accepted",
        timeout_s: float = TIMEOUT_S_DEFAULT,
        tag: str | None = None,
        ordering_key: str | None = None,
        traceparent: str | None = None,
        not_before: datetime | None = None,
        replace: bool = False,
        supersede: bool = False,
        file: str | os.PathLike[str] | None = None,
    ) -> Receipt:
        """Send a durable one-way message and block until its receipt. Arguments and errors are as in `Client.send`."""
        return self._wait(
            lambda _: self._client.send(
                twin,
                command,
                payload,
                keep_s=keep_s,
                key=key,
                wait=wait,
                timeout_s=timeout_s,
                tag=tag,
                ordering_key=ordering_key,
                not_before=not_before,
                replace=replace,
                supersede=supersede,
                file=file,
                traceparent=traceparent,
            ),
            timeout_s,
            0.0 if file is None else _UNBOUNDED_S,
        )

    def stream(
        self,
        site: int | str,
        command: str,
        payload: object = EMPTY,
        *,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        tag: str | None = None,
        traceparent: str | None = None,
        compress: bool = False,
    ) -> Generator[Answer, None, None]:
        """Call a command that may respond in parts, and return a generator of them. See `Client.stream`.

        Closing the generator, or dropping it by leaving the loop, cancels the request.
        """
        return self._parts(
            self._client.stream(
                site, command, payload, timeout_s=timeout_s, tag=tag, traceparent=traceparent, compress=compress
            ),
            timeout_s,
        )

    def cancel(
        self,
        uid: str | None = None,
        *,
        key: str | None = None,
        sites: Sequence[int | str] = (),
        command: str | None = None,
        timeout_s: float = CANCEL_S_DEFAULT,
        in_order: bool = False,
    ) -> list[CancelResult]:
        """Cancel a request, and block until its sites confirm that. Arguments and errors are as in `Client.cancel`."""
        return self._wait(
            lambda _: self._client.cancel(
                uid, key=key, sites=sites, command=command, timeout_s=timeout_s, in_order=in_order
            ),
            timeout_s,
        )

    def where(
        self,
        key: str | None = None,
        *,
        states: Sequence[str] = (),
        sites: Sequence[int | str] = (),
        command: str | None = None,
        older_than_s: float = 0,
        timeout_s: float = TIMEOUT_S_DEFAULT,
    ) -> Iterator[Row]:
        """Yield the state of this site's one-way messages. Arguments and errors are as in `Client.where`."""
        rows = self._client.where(
            key, states=states, sites=sites, command=command, older_than_s=older_than_s, timeout_s=timeout_s
        )

        async def next_rows() -> list[Row]:
            found: list[Row] = []
            while len(found) < ROWS_MAX and (row := await anext(rows, None)):
                found.append(row)
            return found

        while found := self._wait(lambda _: next_rows(), timeout_s, _UNBOUNDED_S):
            yield from found

    def peers(self, *, after: int = 0, limit: int = PEERS_DEFAULT, timeout_s: float = PROBE_S_DEFAULT) -> PeerPage:
        """List one page of sites with their states. Arguments and errors are as in `Client.peers`."""
        return self._wait(
            lambda _: self._client.peers(after=after, limit=limit, timeout_s=timeout_s), timeout_s, PEERS_EXTRA_S
        )

    def members(self, group: str) -> list[int | str]:
        """Return the sites of a group. The argument and errors are as in `Client.members`."""
        return self._wait(lambda _: self._client.members(group), PEERS_EXTRA_S)

    def commands(self, site: int | str, *, timeout_s: float = COMMANDS_S_DEFAULT) -> CommandList:
        """List the commands that this twin may call at a site. Arguments and errors are as in `Client.commands`."""
        return self._wait(lambda _: self._client.commands(site, timeout_s=timeout_s), timeout_s)

    def close(self) -> None:
        """Cancel pending calls, close the connections and stop the background thread. Safe to call more than once."""
        self._closed = True
        atexit.unregister(self._stop_loop)
        self._stop_loop()

    def _stop_loop(self) -> None:
        forks.notice()
        with self._lock:
            running, self._running = self._running, None
        if running is not None:
            running.stop(TAKE_BACK_S_MAX)

    def forked(self) -> object:
        """Drop the inherited event loop and thread in a forked child, so that the next call starts new ones.

        Return them, so that the caller can keep them from being garbage-collected.
        """
        inherited, self._running = self._running, None
        self._lock = threading.RLock()
        return inherited

    def _parts(self, stream: Stream, timeout_s: float) -> Generator[Answer, None, None]:
        async def next_part() -> Answer | None:
            return await anext(stream, None)

        if not self._stops_at_exit and not self._closed:  # a program that exits without `close` cancels its streams too
            self._stops_at_exit = True
            atexit.register(self._stop_loop)
        while (part := self._wait(lambda _: next_part(), timeout_s)) is not None:
            running = self._running
            try:
                yield part
            except GeneratorExit:
                # The garbage collector may get here in any thread, after a fork, or when the loop's thread has stopped.
                forks.notice()
                usable = running is self._running and not sys.is_finalizing()
                if usable and running is not None and not running.is_current:
                    with contextlib.suppress(Stopped, Overdue):  # `close` or the gateway ends the stream
                        running.run(lambda _: stream.aclose(), CLEANUP_S_MAX)
                raise

    def _wait(self, begin: Callable[[Post], Coroutine[Any, Any, T]], timeout_s: float, extra_s: float = 0.0) -> T:
        """Run a coroutine that needs at most `timeout_s` plus `extra_s` seconds while Redis responds."""
        valid_s = timeout_s if PUSH_S_MIN < timeout_s <= TIMEOUT_S_MAX else PUSH_S_MIN  # it rejects an invalid one
        limit_s = valid_s + extra_s + CLEANUP_S_MAX
        forks.notice()
        with self._lock:
            if self._closed:
                raise ValueError(CLOSED)
            running = self._running = self._running or BackgroundLoop(self._client.close)
        try:
            return running.run(begin, limit_s)
        except Stopped:
            raise ValueError(CLOSED) from None
        except Overdue:
            reason = f"no result after {limit_s:g} s; the request may have been sent"
            raise StoreUnavailable(public_url(self._client._url), reason) from None
