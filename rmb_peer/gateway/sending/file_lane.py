"""Holds the requests whose files are being hashed, so that the outbound path can go on with others."""

import asyncio
import os
import shlex
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from pathlib import Path

from rmb_peer.durable.accepting.intake import Offer
from rmb_peer.durable.files.folder import Folder, UnusableFolder
from rmb_peer.durable.files.taking import take_first
from rmb_peer.durable.keys import FILES_USED
from rmb_peer.durable.local_side import LocalPrograms
from rmb_peer.durable.wire import WHOLE_BYTES_MAX
from rmb_peer.gateway.sending.group_lane import GroupLane
from rmb_peer.protocol.errors import BadRequest, MessageTooLarge, RmbError
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.queues.database.rollbacks import Rollbacks
from rmb_peer.queues.keys import FILES, FILES_OUT
from rmb_peer.runtime.concurrency.loop_threads import DaemonThreads
from rmb_peer.store.address import Command

NO_FILES = (
    "this gateway takes no files, because its Redis is not embedded, or it runs as root in another user's directory: "
    "set `files` to a directory that lasts. With a standby, use the S3 bridge instead"
)


async def prepare_directory(folder: Folder | None, store: RetryingStore) -> None:
    """Create the directory of files at a start, unless it has had files before. Raises `UnusableFolder`."""
    if folder is not None:
        folder.is_used = await store.call(("GET", FILES_USED)) == os.fsencode(folder.root)
        folder.create()
    await check_directory(folder, store)


async def check_directory(folder: Folder | None, store: RetryingStore) -> None:
    """Raise `UnusableFolder` if files of messages are still in the former directory, and not in this one."""
    out = await store.call(("GET", FILES_OUT))
    if not out or (folder and os.fsencode(folder.out) == out):
        return
    former = Folder(Path(os.fsdecode(out)).parent)
    places = set(map(os.fsdecode, await store.call(("HVALS", FILES))))
    left = [former.root / place for place in places if _has(former, place) and not _has(folder, place)]
    if not left:
        return
    text = (
        f"files of messages are still in {former.root}: {len(left)}; set `files` to it until their messages have ended"
    )
    if folder is not None:
        text += (
            f". Or move the files in its held/ and in/ to those of {folder.root}; copy them if another gateway uses it"
        )
        if any(path.parent == former.received for path in left):
            old, new = shlex.quote(str(former.received)), shlex.quote(str(folder.received))
            text += f". Requests have the old path, so after a move, run `rmdir {old} && ln -s {new} {old}`"
    raise UnusableFolder(text)


def _has(folder: Folder | None, place: str) -> bool:
    return folder is not None and os.path.lexists(folder.root / place)


async def publish_directory(folder: Folder | None, store: RetryingStore, rollbacks: Rollbacks) -> None:
    """Tell programs where they hand files over, or that they cannot."""
    command: Command = ("DEL", FILES_OUT) if folder is None else ("SET", FILES_OUT, os.fsencode(folder.out))
    rollbacks.keep(FILES_OUT, command)
    await store.call(command)


class FileLane:
    """Takes the files of requests over. Only those that share a key or an ordering key with one of them wait too."""

    def __init__(
        self,
        local: LocalPrograms,
        accept: Callable[[Sequence[Offer]], Awaitable[None]],
        spawn: Callable[[Coroutine[None, None, None]], object],
    ) -> None:
        self._local = local
        self._accept = accept
        self._lane = GroupLane(self._take, spawn)
        self._ties = Counter[tuple[str, str]]()

    async def accept(self, offers: Sequence[Offer]) -> None:
        """Pass on the offers that need not wait, and hold the others."""
        ready: list[Offer] = []
        for offer in offers:
            if offer.options.file is None and not (self._ties and any(map(self._ties.get, _ties(offer)))):
                ready.append(offer)
                continue
            if ready:
                await self._accept(ready)
                ready = []
            self._ties.update(_ties(offer))
            await self._lane.put(self._checked(offer), len(offer.taken.raw) + len(offer.payload))
        if ready:
            await self._accept(ready)

    def _checked(self, offer: Offer) -> Offer:
        if offer.problem or offer.options.file is None:
            return offer
        if self._local.files is None:
            return offer._replace(problem=BadRequest(NO_FILES))
        if len(offer.payload) > WHOLE_BYTES_MAX:
            text = f"beside a `file`, the payload has at most {WHOLE_BYTES_MAX} bytes: put the rest into the file"
            return offer._replace(problem=MessageTooLarge(text))
        return offer

    async def _take(self, offers: list[Offer]) -> None:
        if self._local.redis_sync is not None:
            await self._local.redis_sync.sync()  # after a power cut, only its outbox entry can find a moved file
        while offers:
            first = await self._first_with_files(offers)
            await self._accept(first)
            self._ties -= Counter(tie for offer in first for tie in _ties(offer))
            offers = offers[len(first) :]

    async def _first_with_files(self, offers: Sequence[Offer]) -> list[Offer]:
        """Return the first offers, at least one, each with its file or its problem."""
        named = {one.uid: one.options.file for one in offers if one.options.file and not one.problem}
        if not named or (folder := self._local.files) is None:
            return list(offers)
        hashing = DaemonThreads().submit(take_first, folder, list(named.items()))  # a stop does not wait for it
        taken = await asyncio.wrap_future(hashing)
        results = dict(zip(named, taken, strict=False))
        first = []
        for offer in offers:
            if (result := results.get(offer.uid)) is None and offer.uid in named:
                break
            first.append(
                offer._replace(problem=result) if isinstance(result, RmbError) else offer._replace(file=result)
            )
        return first


def _ties(offer: Offer) -> list[tuple[str, str]]:
    """Return what keeps a request in order with others. All without an ordering key share one order."""
    options = offer.options
    ties = [] if options.cancels else [("ordering_key", options.ordering_key or "")]
    return [*ties, ("key", options.key)] if options.key else ties
