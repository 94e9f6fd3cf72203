"""The read-only interfaces of the registry cache that routing, authentication and sending use."""

from typing import Protocol

from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import NotCached


class TwinLookup(Protocol):
    """The interface for cached twin lookups, implemented by `cached.CachedRegistry` and by a stub for no registry."""

    def peek(self, twin_id: int) -> Twin | NotCached | None:
        """Return the cached twin, `None` if it is known not to exist, or `NOT_CACHED`. Never blocks."""
        ...

    async def get(self, twin_id: int) -> Twin | None:
        """Return the twin with this id, or `None` if there is none.

        Raises:
            RegistryUnavailable: no response.
        """
        ...


class RefreshingLookup(TwinLookup, Protocol):
    """A `TwinLookup` that can also bypass its cache."""

    async def refresh(self, twin_id: int) -> Twin | None:
        """Query the registry for a twin even if it is cached, unless such a query was made very recently.

        Return the twin's record, or `None` if there is no such twin.

        Raises:
            RegistryUnavailable: no response.
        """
        ...
