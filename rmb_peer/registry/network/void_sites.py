"""The twins that only a replaced signing key had admitted, so that the gateway can withdraw their requests.

They are stored because any program of the site may be the one that finds them. The value is `due` until the
gateway has searched for the requests, and then `done`.
"""

from collections.abc import Iterable

from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.network.stored import READ_S_MAX, VOID_SITE
from rmb_peer.registry.pin_tables import storage

_WHAT = "the void sites"


class VoidSites:
    """Reads and writes these notes. Its methods raise `RegistryUnavailable` if the store fails."""

    def __init__(self, known: KnownTwins, network_key: bytes) -> None:
        self._table = known.directory_table()
        self._prefix = f"{network_key.hex()} {VOID_SITE} "

    async def note(self, twins: Iterable[int], *, is_due: bool) -> None:
        """Store that twins are void, and whether their requests may still wait."""
        if fields := {f"{self._prefix}{twin}": "due" if is_due else "done" for twin in twins}:
            async with storage(_WHAT):
                await self._table.put_many(fields)

    async def read(self) -> dict[int, bool]:
        """Return whether each void twin is due."""
        async with storage(_WHAT, READ_S_MAX):
            stored = await self._table.matching(f"{self._prefix}*")
        return {int(field.removeprefix(self._prefix)): value == b"due" for field, value in stored.items()}

    async def readmit(self, twin: int) -> None:
        """Forget a twin that the present key admits, unless its earlier requests may still wait."""
        field = f"{self._prefix}{twin}"
        async with storage(_WHAT):
            if (await self._table.get([field]))[0] == b"done":
                await self._table.delete(field)
