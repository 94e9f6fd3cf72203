"""Decides when durable messages give up on a site that was removed from the network, or is no longer shared."""

import asyncio
from collections.abc import Callable

from rmb_peer.protocol.errors import DestinationDeleted, NotShared
from rmb_peer.registry.guests import KnownGuests

UNSHARED_S = 6.0
"""Seconds for which messages wait for a site that is not shared: a `share` takes up to five to become known here."""


class Departures:
    """The sites that have left, for both the messages that wait and those whose report is awaited."""

    def __init__(self, is_removed: Callable[[int], bool], guests: KnownGuests | None) -> None:
        """`is_removed` returns whether a twin has left a named network. `guests` has the sites of its partners."""
        self._is_removed = is_removed
        self._guests = guests

    def refusal(self, twin: int) -> NotShared | None:
        """Return why a guest may not be reached now."""
        return None if self._guests is None else self._guests.refusal(twin)

    def may_have_left(self, twin: int) -> bool:
        """Return whether the copy of the directory shuts a twin out, other than by a suspension."""
        return self._is_removed(twin) or ((error := self.refusal(twin)) is not None and not error.is_suspended)

    async def final_error(self, twin: int) -> tuple[int, str] | None:
        """Return the code and text with which a twin's messages fail, if it is certain that the twin has left.

        For a guest that is not shared, this takes `UNSHARED_S`, and needs a relay to confirm the directory.
        """
        if self._is_removed(twin):
            return DestinationDeleted.code, f"twin {twin} was removed from the network"
        for wait_s in (0, UNSHARED_S):
            if self._guests is None or not self.may_have_left(twin):
                return None
            await asyncio.sleep(wait_s)
            if await self._guests.confirm() is not None or (error := self.refusal(twin)) is None:
                return None
            if error.has_ended or (wait_s and not error.is_suspended):
                return error.code, str(error)
        return None
