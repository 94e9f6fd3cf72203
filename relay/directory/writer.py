"""Signs changes to the directory and stores them. Commands and the running relay both write through this module."""

import time
from collections.abc import Awaitable, Callable, Sequence

from relay.directory.history.channels import History
from relay.directory.history.records import Record
from relay.directory.identity import NetworkIdentity
from relay.directory.store import DirectoryStore
from rmb_peer.protocol.directory.entry import EPOCH_MAX, SEQUENCE_MAX, Entry
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Fact, Primary, Relay, sign_fact
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RateLimited, RegistryRefused

ATTEMPTS_MAX = 50

Plan = Callable[[], Awaitable[Sequence[Fact]]]
"""A function that reads the directory and returns the facts to add. It runs again if the directory has changed."""


class NotPrimary(RegistryRefused):
    """Error for a change at a relay that may not write the directory."""


class DirectoryWriter:
    """Changes the directory for one relay. Any method may raise `RegistryUnavailable`."""

    def __init__(
        self,
        store: DirectoryStore,
        network: NetworkIdentity,
        relay_key: bytes,
        *,
        now_s: Callable[[], float] = time.time,
        user: str | None = None,
        relay_name: str = "",
    ) -> None:
        """Write to `store` as the relay with the public key `relay_key`.

        The history names `user`, who runs a command, and `relay_name`, or else the directory's name for the relay.
        """
        self.store = store
        self.network = network
        self.relay_key = relay_key
        self.history = History(store)
        self._author = relay_name, user
        self._now_s = now_s

    async def change(self, plan: Plan, *, above: int = 0) -> list[Entry]:
        """Atomically add the facts that `plan` returns, and return their entries once they are on disk.

        Their sequence numbers are higher than `above`.

        Raises:
            NotPrimary: another relay is the primary.
        """

        async def checked() -> Sequence[Fact]:
            await self.check_primary()
            return await plan()

        return await self._commit(checked, new_epoch=False, above=above)

    async def add(self, *facts: Fact) -> list[Entry]:
        """Like `change`, for facts that do not depend on the directory."""

        async def plan() -> Sequence[Fact]:
            return facts

        return await self.change(plan)

    async def promote(self) -> list[Entry]:
        """Make this relay the primary, in a new epoch unless the directory has no primary yet."""

        async def plan() -> Sequence[Fact]:
            part = Directory(await self.store.get([PRIMARY_PLACE]))
            latest = (await self.store.position()).latest
            return [Primary(self.network.name, self.relay_key, latest.sequence, part.invitations_from)]

        return await self._commit(plan, new_epoch=bool(await self.store.get([PRIMARY_PLACE])))

    async def check_primary(self) -> None:
        """Raise `NotPrimary`, with the name of the relay to use, unless this relay may write."""
        part = Directory(await self.store.get([PRIMARY_PLACE]))
        if part.latest.epoch < (await self.store.position()).latest.epoch:
            raise NotPrimary(
                f"the network {self.network.name} can be changed only at its primary relay, and the entry that names "
                "the new one has not arrived. If no relay was promoted, run `rmb-relay promote --force`"
            )
        if part.is_primary(self.relay_key):
            return
        where = "its primary relay"
        if part.primary is not None:
            for relay in Directory(await self.store.get([Relay(part.primary.relay, "").place])).relays.values():
                where += f", {relay.name}"
        raise NotPrimary(
            f"the network {self.network.name} can be changed only at {where}. If that is lost for good, run "
            "`rmb-relay promote` at another relay"
        )

    async def _commit(self, plan: Plan, *, new_epoch: bool, above: int = 0) -> list[Entry]:
        for _ in range(ATTEMPTS_MAX):
            seen = await self.store.position()
            facts = await plan()
            if (seed := self.network.seed) is None or (signer := self.network.signer()) is None:
                raise NotPrimary(f"this relay runs without the key of {self.network.name}: use another relay")
            version = seen.latest.promoted(self._now_s()) if new_epoch else seen.latest
            entries = []
            version = version._replace(sequence=max(version.sequence, above))
            for fact in facts:
                version = version.next(self._now_s())
                if version.epoch > EPOCH_MAX or version.sequence > SEQUENCE_MAX:
                    raise NotPrimary("a holder of the network key has used up the versions: create a new network")
                entries.append(sign_fact(signer, fact, version))
            if not entries:
                return entries
            blank = Record(self._now_s(), *self._author, entries[0].version.sequence, ())
            records = await self.history.records_for(entries, blank, self.relay_key, seed)
            if await self.store.merge([*entries, *records], seen=seen) is not None:
                await self.store.sync_to_disk()
                return entries
        raise RateLimited("the directory keeps changing: try again")
