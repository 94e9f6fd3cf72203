"""The service that stores each message's file under its sender and name."""

import asyncio
import logging
import time
from contextlib import suppress

from rmb_peer.folders.archive import Archive, NameUnusable, trouble_text
from rmb_peer.folders.names import fault_of
from rmb_peer.folders.reporter import reporting
from rmb_peer.monitoring.request_counts import RequestCounts
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.records.folder_reports import FolderReport
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk.errors import RetryLater, ServiceError
from rmb_peer.sdk.handling import Request
from rmb_peer.sdk.service import Service

SHOWN_S = 900
"""Seconds for which an error of the disk counts, unless a file is stored. Its retry comes sooner."""

_TIME_S_MAX = 2**33
_LOG = get_logger("serve")


class StoreService(Service):
    """A service with one command, whose files go to an archive."""

    def __init__(
        self,
        redis_url: str,
        command: str,
        archive: Archive,
        counts: RequestCounts,
        *,
        workers: int,
        lease_s: float,
        retries: int,
        description: str | None,
    ) -> None:
        super().__init__(redis_url, lease_s=lease_s, retries=retries, stop_grace_s=None)
        self._label = f"store {archive.root.absolute()}"
        self._archive = archive
        self._counts = counts
        self._failure, self._failed_s = "", 0.0
        self.add(command, self._store, concurrency=workers, description=description)

    async def serve(self) -> None:
        """Serve until `stop` is called, and report to the site's status meanwhile."""
        async with reporting(self._url, self._label, self._report):
            await super().serve()

    def _report(self) -> FolderReport:
        failure = self._failure if time.monotonic() < self._failed_s + SHOWN_S else ""
        try:
            self._archive.require()
        except OSError as error:
            failure = trouble_text(error)
        return FolderReport(None, None, 0, failure, "")

    async def _store(self, request: Request) -> None:
        with self._counts.request():
            name, modified_s = _described(request)
            site = request.source_name or request.source.partition(":")[0]
            try:
                if request.file is None:
                    raise NameUnusable(0, "it has no file: send one with `rmb-peer watch`, or `send --file`")
                if fault := fault_of(name) or fault_of(site):
                    raise NameUnusable(0, fault)
                stored = await asyncio.to_thread(self._archive.put, request.file, f"{site}/{name}", modified_s)
            except NameUnusable as error:
                self._counts.errors[BadRequest.code] += 1
                raise ServiceError(BadRequest.code, f"{name[:200]!r} was not stored: {error.strerror}") from None
            except OSError as error:
                self._failure, self._failed_s = trouble_text(error), time.monotonic()
                raise RetryLater(self._failure) from None
        self._failure = ""
        event(_LOG, logging.INFO, "file stored", name=stored, uid=request.uid)


def _described(request: Request) -> tuple[str, float | None]:
    """Return the name and time in the payload. Any other payload stands for the uid, and the present time."""
    fields: object = None
    with suppress(ValueError, ServiceError):
        fields = request.json()
    if not isinstance(fields, dict):
        fields = {}
    name, modified_s = fields.get("name"), fields.get("modified")
    is_time = isinstance(modified_s, int | float) and 0 <= modified_s < _TIME_S_MAX
    return name if isinstance(name, str) else request.uid, modified_s if is_time else None
