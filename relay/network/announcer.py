"""Announces the directory's changes to the connected sites that ask for it, so that they need not poll."""

import asyncio
from collections.abc import Coroutine
from dataclasses import dataclass, field
from typing import Protocol

from relay.directory.live import LOOK_S
from relay.directory.store import DirectoryStore
from rmb_peer.protocol.directory.announcements import encode_digest, read_follow
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.groups import LIVE_SETS_MAX
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.single_waiter_event import SingleWaiterEvent
from rmb_peer.runtime.concurrency.ticks import next_tick


class Connection(Protocol):
    """What announcements need of a site's WebSocket connection."""

    @property
    def ending(self) -> bool:
        """Whether the connection is closing or closed."""

    def help(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        """Run `work` until the connection ends."""

    async def pong(self, payload: bytes) -> None:
        """Send a pong."""


@dataclass(slots=True)
class _Follower:
    """`sent` has the last announced digest of each channel that one connection follows."""

    sent: dict[str, int | None] = field(default_factory=dict)
    is_due: SingleWaiterEvent = field(default_factory=SingleWaiterEvent)


class Announcer:
    """Serves the connections of one process. It reads Redis, because any process or command may write there."""

    def __init__(self, store: DirectoryStore) -> None:
        self._store = store
        self._followers: dict[Connection, _Follower] = {}
        self._digests: dict[str, int] = {}

    def on_pong(self, connection: Connection, payload: bytes) -> None:
        """Handle a pong of an admitted site, which may be a request to follow a channel."""
        if (channel := read_follow(payload)) is None or connection.ending:
            return
        if (follower := self._followers.get(connection)) is None:
            follower = self._followers[connection] = _Follower()
            task = connection.help(self._announce(connection, follower))
            task.add_done_callback(lambda _: self._followers.pop(connection))
        if channel == COMMON:
            follower.sent.clear()
        if len(follower.sent) <= LIVE_SETS_MAX:  # the groups and the common channel
            follower.sent[channel] = None
            follower.is_due.set()

    async def run(self) -> None:
        """Look for changes while any site follows them, until cancelled."""
        while True:
            await next_tick(LOOK_S)
            try:
                digests = await self._store.digests() if self._followers else {}
            except RegistryUnavailable:  # the registry logs the outage
                digests = {COMMON: 0}  # agrees with no site's copy, so the sites ask their relays
            if digests != self._digests:
                self._digests = digests
                for follower in self._followers.values():
                    follower.is_due.set()

    async def _announce(self, connection: Connection, follower: _Follower) -> None:
        while True:
            await follower.is_due.wait()
            follower.is_due.clear()
            if self._digests:
                now = {channel: self._digests.get(channel, 0) for channel in follower.sent}
                changed = {channel: digest for channel, digest in now.items() if follower.sent[channel] != digest}
                follower.sent.update(changed)
                for channel, digest in changed.items():
                    await connection.pong(encode_digest(channel, digest))
