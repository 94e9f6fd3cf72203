"""Interface for presence: which of the processes that share one Redis each session is connected to.

A process registers a session when it connects and deregisters it when it disconnects. The newest registration wins:
Redis serialises registrations, and the replaced session is notified in whichever process it is. A presence entry
contains the process name and the registration number, so only that registration can remove it.

Implementations: `redis_presence`, and `Alone` for a single process.
"""

import asyncio
from typing import Protocol

from relay.delivery.sessions import Session
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.lookup import TwinLookup


class Presence(Protocol):
    """Directory of which relay process each session is connected to."""

    @property
    def others(self) -> int:
        """The number of other live relay processes."""
        ...

    def enter(self, session: Session) -> "asyncio.Future[None]":
        """Register a session as connected to this process, superseding the same session in any other process.

        Returns:
            a future that completes once Redis has the entry, and never fails. Do not read the mailbox before then.
        """
        ...

    def leave(self, session: Session) -> None:
        """Remove the record that `session` is connected to this relay process. Idempotent."""
        ...

    def peek(self, owner: Address) -> bool | None:
        """Return from the cache whether the session `owner` is connected to another process of this relay.

        Return `None` if that is not cached; `ask` then fetches it.
        """
        ...

    async def ask(self, twin: int) -> None:
        """Look up which relay processes the twin's sessions are connected to; cache that briefly for `peek`."""
        ...


class Alone:
    """The `Presence` (directory of which process serves each session) for a relay with only one process.

    It stores nothing, because no session can be connected to another process.
    """

    others = 0

    def enter(self, session: Session) -> "asyncio.Future[None]":
        session.since = 0
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        future.set_result(None)
        return future

    def leave(self, session: Session) -> None:
        """Do nothing when a session disconnects: a single-process relay does not record its sessions in Redis."""

    def peek(self, owner: Address) -> bool | None:
        return False

    async def ask(self, twin: int) -> None:
        """Do nothing: the relay has only one process, so the twin cannot have sessions on another process."""


ALONE = Alone()


async def connected_elsewhere(presence: Presence, owner: Address) -> bool:
    """Return whether the session is connected to another process, querying Redis if necessary."""
    known = presence.peek(owner)
    if known is None:
        await presence.ask(owner.twin)
        known = presence.peek(owner)
    return bool(known)


class LookupWithPresence:
    """A twin registry lookup that also finds out where the twin is connected.

    `get` asks which other relay processes hold the twin's sessions. The presence directory caches the answer.
    """

    def __init__(self, lookup: TwinLookup, presence: Presence) -> None:
        self._lookup = lookup
        self._presence = presence

    def peek(self, twin_id: int) -> Twin | NotCached | None:
        """Return the twin's registry record from the cache, without any I/O.

        Return `None` if the twin is known not to exist, and `NotCached` if the cache cannot tell.
        """
        return self._lookup.peek(twin_id)

    async def get(self, twin_id: int) -> Twin | None:
        if self._presence.others:
            await self._presence.ask(twin_id)
        return await self._lookup.get(twin_id)
