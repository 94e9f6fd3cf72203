"""Sends the finished files of a folder, and deletes or moves each once the gateway has accepted it."""

import asyncio
import logging
import os
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from rmb_peer.folders.archive import trouble_text
from rmb_peer.folders.names import Ignored, cut
from rmb_peer.folders.settling import Listing, Settling, Version, look
from rmb_peer.folders.spool import SENDING, Claimed, Spool, original_name
from rmb_peer.queues.codec.durable_fields import KEEP_S_MAX, KEY_BYTES_MAX
from rmb_peer.queues.records.folder_reports import FolderReport
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import CallError, NoAnswer, StoreUnavailable
from rmb_peer.sdk.files import NEVER_FITS, NO_ROOM, Unfinished

LOOK_S = 2.0
LOOK_SHARE = 1 / 40
"""The pause between the looks at the folder, and the most of a core that they take."""

PAUSE_S_MIN = 1.0
PAUSE_S_MAX = 60.0
STALLED_S = 600.0

FILES_MAX = 64
BYTES_MAX = 32 * 2**20
"""The files that are sent at once. A larger one is sent alone."""

_TIMEOUT_S = 30.0
_LOG = get_logger("watch")


@dataclass(frozen=True, slots=True)
class Route:
    """Where a folder's files go, and which."""

    site: int | str
    command: str
    settle_s: float
    ignored: Ignored


class Watcher:
    """One folder's sender.

    Attributes:
        failure: why the folder cannot be used, or the gateway rejects every file; empty if all is well.
        delay: why the gateway has not accepted the next file yet.
    """

    def __init__(self, spool: Spool, route: Route, client: Client) -> None:
        self._spool = spool
        self._route = route
        self._client = client
        self._settling = Settling(route.settle_s)
        self._listing = Listing()
        self._ready: list[tuple[str, Version]] = []
        self._unsent: list[Claimed] = []
        self._maybe_sent: set[str] = set()
        self._accepted: list[Claimed] = []
        self._lock = ExitStack()
        self._locked: int | None = None
        self._stopping = asyncio.Event()
        self._look_at_s = 0.0
        self._moved_s = time.monotonic()
        self._oldest: tuple[str, float] | None = None
        self._sent = 0
        self.failure = self.delay = ""

    def start(self) -> None:
        """Take the folder. This blocks, and raises like `Spool.locked`."""
        self._take_lock()
        if self._spool.archive is not None:
            self._spool.archive.tidy()

    def _take_lock(self) -> None:
        self._lock.close()
        self._locked = None
        self._locked = self._lock.enter_context(self._spool.locked())

    def close(self) -> None:
        """Leave the folder to another watcher."""
        self._lock.close()

    def stop(self) -> None:
        """End after the files that are being sent."""
        self._stopping.set()

    async def run(self) -> None:
        """Send until `stop` is called."""
        pause_s = PAUSE_S_MIN
        while not self._stopping.is_set():
            if await self._step():
                pause_s = PAUSE_S_MIN
                if not (self._ready or self._unsent):
                    await is_set_within(self._stopping, self._look_at_s - time.monotonic())
            else:
                await is_set_within(self._stopping, pause_s)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)
        await asyncio.to_thread(self._put_back)

    def _put_back(self) -> None:
        """At the end, show the files that have certainly not left. The others keep their keys for the next start."""
        for one in self._unsent:
            if one.place not in self._maybe_sent and one.place != one.listed:
                with suppress(OSError):
                    self._spool.give_back(one)

    async def present(self) -> dict[str, Version]:
        """Return the files that are there now. Raises `OSError` if the folder cannot be read."""
        await asyncio.to_thread(self._look)
        return self._listing.files

    async def run_once(self, files: dict[str, Version], on_sent: Callable[[int], None]) -> None:
        """Send these files when they have settled, until the first trouble. One that changes stays.

        `on_sent` gets the number of files that have just been accepted.
        """
        await self._send_settled(files, on_sent)
        await asyncio.to_thread(self._put_back)

    async def _send_settled(self, files: dict[str, Version], on_sent: Callable[[int], None]) -> None:
        tried_s = 0.0
        while not self._stopping.is_set():
            times_s = (self._settling.ready_s(name, version) for name, version in files.items())
            if (ready_s := min((one for one in times_s if one and one > tried_s), default=None)) is None:
                return
            await is_set_within(self._stopping, ready_s - time.monotonic() + 0.01)  # a timer may end early
            self._look_at_s, tried_s = 0.0, time.monotonic()
            while not self._stopping.is_set() and (not self._look_at_s or self._ready or self._unsent):
                before = self._sent
                if not await self._step():
                    return
                on_sent(self._sent - before)

    def report(self) -> FolderReport:
        """Return the state for `rmb-peer status`."""
        now_s, listing = time.monotonic(), self._listing
        skipped = {**listing.closed, **self._settling.skipped}
        failing = self.failure
        if skipped and not failing:
            name, why = min(skipped.items())
            failing = f"{name!r} stays, because {why}" + f" (and {len(skipped) - 1} more)" * (len(skipped) > 1)
        waiting = len(self._settling) - len(self._settling.skipped)
        oldest = self._oldest if waiting else None
        warning = ""
        if oldest and now_s - max(self._moved_s, oldest[1] + 10 * self._route.settle_s) >= STALLED_S:
            warning = self.delay or f"{original_name(oldest[0])!r} keeps changing, or is open for writing"
        elif listing.abandoned:
            warning = f"{listing.abandoned[0]!r} has had a temporary name for a day: rename or delete it"
        since_s = oldest and round(time.time() - now_s + oldest[1])
        return FolderReport(waiting, since_s, listing.ignored, failing, warning)

    async def _step(self) -> bool:
        """Look if that is due, and send the next files. Return false after a trouble that is not one file's."""
        try:
            await self._finish()
            if time.monotonic() >= self._look_at_s:
                await asyncio.to_thread(self._look)
            if self._ready and not self._unsent:
                await self._claim()
            is_sent = await self._send_unsent()
            await self._finish()
        except OSError as error:
            self._note(failure=trouble_text(error))
            return False
        if is_sent:
            self._note()
        return is_sent

    def _look(self) -> None:
        began_s, root, archive = time.thread_time(), self._spool.root, self._spool.archive
        if not self._has_lock():  # the folder was mounted or replaced
            self._take_lock()
        if archive is not None:
            archive.require()
        self._spool.review_sent()
        listing = Listing()
        look(root, "", self._route.ignored, archive.root.stat() if archive else None, listing)
        aside = Listing()
        look(root, SENDING, Ignored(()), None, aside)
        in_flight = {one.place: one.listed for one in self._unsent}
        listing.files |= {in_flight.get(name, name): version for name, version in aside.files.items()}
        now_s = time.monotonic()
        self._settling.update(listing.files, now_s)
        self._listing, self._oldest = listing, self._settling.oldest()
        self._ready = [] if self._unsent else self._settling.finished(now_s)
        self._look_at_s = now_s + max(LOOK_S, (time.thread_time() - began_s) / LOOK_SHARE)

    def _has_lock(self) -> bool:
        with suppress(FileNotFoundError):
            if self._locked is not None:
                return os.path.samestat(os.fstat(self._locked), (self._spool.root / SENDING).stat())
        return False

    async def _claim(self) -> None:
        files = [self._ready.pop()]
        size_bytes = files[0][1].size_bytes
        while self._ready and len(files) < FILES_MAX:
            if (size_bytes := size_bytes + self._ready[-1][1].size_bytes) > BYTES_MAX:
                break
            files.append(self._ready.pop())
        self._unsent, skipped = await asyncio.to_thread(self._spool.claim, files)
        for name, why in skipped.items():
            self._skip(name, why)

    async def _send_unsent(self) -> bool:
        """After a trouble, only the first is tried, so that a full gateway costs one copy."""
        files = self._unsent[: 1 if self.delay or self.failure else None]
        results = await asyncio.gather(*map(self._send, files), return_exceptions=True)
        trouble = None
        for one, result in zip(files, results, strict=True):
            if not isinstance(result, BaseException):
                event(_LOG, logging.INFO, "file sent", name=one.name, uid=result)
                self._accepted.append(one)
            elif not isinstance(result, ValueError | CallError | StoreUnavailable):
                raise result
            elif isinstance(result, ValueError) or (isinstance(result, CallError) and result.code == NEVER_FITS):
                if not isinstance(result, Unfinished) and one.version.is_still_at(self._spool.root / one.place):
                    self._skip(await asyncio.to_thread(self._spool.give_back, one), str(result))
            else:
                trouble = trouble or result
                if _may_be_accepted(result):
                    self._maybe_sent.add(one.place)
                continue
            self._unsent.remove(one)
            self._maybe_sent.discard(one.place)
        if trouble is not None:
            passes = not isinstance(trouble, CallError) or isinstance(trouble, NoAnswer) or trouble.code == NO_ROOM
            text = f"{trouble}; a file that is not in the folder waits in {SENDING}"
            self._note("" if passes else text, text if passes else "")
        return trouble is None

    async def _send(self, one: Claimed) -> str:
        route, path = self._route, self._spool.root / one.place
        if not one.version.is_still_at(path):  # its key would stand for other content
            raise Unfinished
        receipt = await self._client.send(
            route.site,
            route.command,
            {"name": one.name, "modified": one.version.modified_ns / 1e9},
            file=path,
            key=one.key,
            ordering_key=cut(route.command, KEY_BYTES_MAX),
            keep_s=KEEP_S_MAX,
            timeout_s=_TIMEOUT_S,
        )
        return receipt.uid

    async def _finish(self) -> None:
        if files := self._accepted:
            await asyncio.to_thread(self._spool.finish, files)
            self._accepted, self._moved_s = [], time.monotonic()
            for one in files:
                self._settling.forget(one.listed)
            self._sent += len(files)

    def _skip(self, name: str, why: str) -> None:
        if name not in self._settling.skipped:
            event(_LOG, logging.ERROR, "a file cannot be sent, and stays", name=name, reason=why)
        self._settling.skip(name, why, time.monotonic())

    def _note(self, failure: str = "", delay: str = "") -> None:
        if (failure or delay) and not (self.failure or self.delay):
            event(_LOG, logging.ERROR if failure else logging.WARNING, "files wait", reason=failure or delay)
        self.failure, self.delay = failure, delay


def _may_be_accepted(error: CallError | StoreUnavailable) -> bool:
    """A gateway's rejection has no uid, unless it has accepted the message for some members of a group."""
    if isinstance(error, StoreUnavailable):
        return not error.not_sent
    return error.may_have_run and (isinstance(error, NoAnswer) or error.uid is not None)
