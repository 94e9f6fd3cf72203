"""Tells the gateway when an HTTP server keeps failing. It cannot see that in a response or on a connection."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from aiohttp import ClientError
from aiohttp.http import HttpProcessingError

from rmb_peer.monitoring.failure_run import FailureRun
from rmb_peer.queues.leasing.worker_reports import FAILING_HTTP
from rmb_peer.sdk.reporting import PAUSE_S, write_report

UNANSWERED_S = 2.0
"""A request has failed if its caller gives up after waiting this long for the head. An earlier end does not count."""


class HttpFailures:
    """Judges each request by the head of its response, so the length of a body or a WebSocket does not matter."""

    def __init__(self) -> None:
        self._run = FailureRun()
        self._may_be_reported = True  # by an earlier process
        self._has_news = asyncio.Event()

    @contextmanager
    def awaiting_head(self, *, is_upload: bool = False) -> Iterator[Callable[[int], None]]:
        """Judge the wait for a head. The block passes the status to the yielded function."""
        began_s = time.monotonic()
        try:
            yield lambda status: self._count(began_s, "5xx" if 500 <= status <= 599 else None)
        except (ClientError, HttpProcessingError, TimeoutError):
            self._count(began_s, "no response")
            raise
        except asyncio.CancelledError:
            if not is_upload and time.monotonic() - began_s >= UNANSWERED_S:
                self._count(began_s, "no response")
            raise

    async def report(self, redis_url: str, command: str) -> None:
        """Keep the command's report up to date, until cancelled."""
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            change = FAILING_HTTP.record if self._may_be_reported else FAILING_HTTP.forget
            await write_report(redis_url, change, command)
            await asyncio.sleep(PAUSE_S)

    def _count(self, began_s: float, failure: str | None) -> None:
        now_s = time.monotonic()
        self._run.add(began_s, now_s, failure)
        is_failing = self._run.is_reported(now_s)
        if is_failing or (failure is None and self._may_be_reported):
            self._may_be_reported = is_failing
            self._has_news.set()
