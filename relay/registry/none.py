"""A stand-in for the registry on a relay that has none. Every twin lookup finds nothing."""

from rmb_peer.registry.lookup import RefreshingLookup


class NoTwins(RefreshingLookup):
    """Twin lookup that finds no twin, so no client can authenticate."""

    def peek(self, twin_id: int) -> None:
        return None

    async def get(self, twin_id: int) -> None:
        return None

    async def refresh(self, twin_id: int) -> None:
        return None
