"""Hands the file of a durable message over to the gateway, as a copy in the directory that the gateway names."""

import asyncio
import errno
import os
import stat
import time
from collections.abc import AsyncIterator, Callable, Generator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import TypeVar

from rmb_peer.queues import keys
from rmb_peer.runtime.files.disk_room import CLAIM_BYTES_MAX, FULL, check_quota, file_bytes_max, room_bytes, room_inodes
from rmb_peer.runtime.files.writers import has_writer, is_written_here, stays_open
from rmb_peer.sdk.durable import NOT_SUPPORTED, DurableMessage
from rmb_peer.sdk.errors import TOO_LARGE, GatewayError, StoreUnavailable
from rmb_peer.sdk.gateway_wait import wait_for_start
from rmb_peer.sdk.pushing import GatewayClock, time_on_live_connection
from rmb_peer.sdk.reply_lists import PUSH_S_MIN, RECONNECT_S
from rmb_peer.store import exceptions
from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import reason_of
from rmb_peer.store.url import public_url

T = TypeVar("T")

CHECKED_BYTES_PER_S = 10_000_000
"""The speed at which a slow gateway hashes and syncs a file. A timeout grows by the time that this takes."""

PAYLOAD_BYTES_MAX = 64 * 1024
"""The gateway's limit for the payload of a message with a file."""

_FIRST_START_S = 3.0  # a new gateway names its directory just after its Redis has started
_STEP_BYTES = 4 * 2**20
_FORBIDDEN = 403
NO_ROOM = 429
NEVER_FITS = 507

_NO_FILES = (
    "no gateway that takes files has run on this Redis: start it, or upgrade it to 0.11.0. "
    "With your own Redis, or as root in a home directory, also set `files`"
)
_NO_RIGHT = f"this Redis user may not read {keys.FILES_OUT}: upgrade the gateway to 0.11.0, or allow the user that key"
_IF_MISSING = "see in `rmb-peer status` whether its disk is missing. Otherwise "
_FINISH = "finish the file first, or send a copy of it"
_NO_ACCESS = (
    "set the gateway's `files` to a directory with this user's group and mode 2750, and restart the gateway. "
    "A container must mount it at the same path"
)


class Unfinished(ValueError):
    """A file is still being written."""


async def out_directory(redis: StoreClient, url: str, timeout_s: float) -> Path:
    """Return the directory in which the gateway takes files.

    Raises:
        GatewayError: there is none, or this Redis user may not ask for it.
        StoreUnavailable: Redis is unavailable.
    """
    await wait_for_start(redis, url, timeout_s)
    end_s = time.monotonic() + min(timeout_s, _FIRST_START_S)
    try:
        async with asyncio.timeout(timeout_s + PUSH_S_MIN):
            await time_on_live_connection(redis, GatewayClock())  # it replaces a dead connection
            while (found := await redis.call(("GET", keys.FILES_OUT))) is None:
                if time.monotonic() >= end_s:
                    raise _not_sent(NOT_SUPPORTED, _NO_FILES)
                await asyncio.sleep(RECONNECT_S)
    except exceptions.NoPermissionError:
        raise _not_sent(_FORBIDDEN, _NO_RIGHT) from None
    except exceptions.away() as error:
        outcome = "The message was not sent"
        raise StoreUnavailable(public_url(url), reason_of(error), not_sent=True, outcome=outcome) from None
    return Path(os.fsdecode(found))


@asynccontextmanager
async def handed_over(message: DurableMessage, directory: Path) -> AsyncIterator[int]:
    """Copy the message's file, and yield its size. Afterwards delete the copy, unless a gateway may still take it.

    Raises:
        GatewayError: the directory cannot be used or has no room, or the payload is too large.
        ValueError: the file cannot be read, or is still being written.
    """
    assert message.file is not None
    if len(message._call.payload.data) > PAYLOAD_BYTES_MAX:
        raise _not_sent(TOO_LARGE, "with a file, the payload has at most 64 KiB: put the rest into the file")
    copy = directory / message.reference
    try:
        yield await _copy(message.file, copy, message.on_copied)
    finally:
        if not message.is_open:
            with suppress(OSError):
                await _in_thread(copy.unlink)


async def _copy(source: Path, copy: Path, on_copied: Callable[[int], None] | None) -> int:
    """Copy a file in steps, and return its size. `on_copied` gets the bytes of each step."""
    size_bytes = 0
    with closing(_steps(source, copy)) as steps:
        try:
            while count := await _in_thread(lambda: next(steps, 0)):
                size_bytes += count
                if on_copied is not None:
                    on_copied(count)
        except OSError as error:
            if error.errno in FULL:
                raise _no_room(copy.parent) from None
            advice = f"{_IF_MISSING * (error.errno == errno.ENOENT)}{_NO_ACCESS}"
            raise _not_sent(_FORBIDDEN, f"cannot write to {copy.parent} ({error.strerror}): {advice}") from None
    return size_bytes


def size_of(file: Path) -> int:
    """Return the size of a file that is to be sent.

    Raises:
        ValueError: it is not a regular file, or cannot be read.
    """
    try:
        status = file.stat()
    except OSError as error:
        raise _unreadable(file, error) from None
    if not stat.S_ISREG(status.st_mode):
        raise ValueError(f"{file} is not a regular file: write its content to one, or pack it into an archive")
    return status.st_size


def _steps(source: Path, copy: Path) -> Generator[int, None, None]:
    left_bytes = size_of(source)
    _check_room(copy.parent, left_bytes)
    if left_bytes > _STEP_BYTES:
        check_quota(copy.parent, min(left_bytes, CLAIM_BYTES_MAX))
    with closing(_chunks(source)) as chunks, copy.open("xb") as target:
        os.fchmod(target.fileno(), 0o644)  # the gateway may be another user; the directory keeps the rest out
        for chunk in chunks:
            _check_room(copy.parent, left_bytes)  # other programs write too
            target.write(chunk)
            left_bytes = max(0, left_bytes - len(chunk))
            yield len(chunk)


def _chunks(source: Path) -> Generator[bytes, None, None]:
    try:
        with source.open("rb") as file:
            descriptor, before = file.fileno(), os.fstat(file.fileno())
            is_suspect = has_writer(descriptor) and not is_written_here(descriptor)
            if is_suspect and stays_open(descriptor, source.resolve().parent):
                raise Unfinished(f"another program has {source} open for writing: {_FINISH}")
            while chunk := file.read(_STEP_BYTES):
                yield chunk
                after = os.fstat(descriptor)
                if (after.st_size, after.st_mtime_ns) != (before.st_size, before.st_mtime_ns):
                    raise Unfinished(f"{source} has changed while it was copied: {_FINISH}")
    except OSError as error:
        raise _unreadable(source, error) from None


def _check_room(directory: Path, size_bytes: int) -> None:
    """Reject what the gateway would reject, before the copy takes the room that Redis needs."""
    if size_bytes > (bytes_max := file_bytes_max(directory)):
        limit = f"the disk of {directory} takes files of at most {bytes_max} bytes"
        raise _not_sent(NEVER_FITS, f"{limit}: set the gateway's `files` to a directory on a larger disk")
    if size_bytes > room_bytes(directory):
        raise _no_room(directory)


async def _in_thread(work: Callable[[], T]) -> T:
    """Run blocking work. A cancellation waits for its end, so that nothing is written after the clean-up."""
    try:
        running = asyncio.get_running_loop().run_in_executor(None, work)
    except RuntimeError:  # Python closes its executors once the main thread has ended
        await asyncio.sleep(0)
        return work()
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        while not running.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([running])
        raise


def _unreadable(file: Path, error: OSError) -> ValueError:
    return ValueError(f"cannot read the file {file}: {error.strerror}")


def _no_room(directory: Path) -> GatewayError:
    lack = "room" if room_inodes(directory) > 0 else "inodes"
    return _not_sent(NO_ROOM, f"the disk of {directory} has no {lack} for the file: free some, or send it again later")


def _not_sent(code: int, reason: str) -> GatewayError:
    error = GatewayError(f"the message was not sent: {reason}", code=code)
    error.may_have_run = False
    return error
