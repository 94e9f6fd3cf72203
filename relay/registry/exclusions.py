"""The twins that the operator of a hosted registry has deleted or suspended, as the registry publishes them.

A deletion is final until the operator lifts it: the twin's id, account and other keys cannot register again.
Suspensions are copied here from the hosting relay's own set (`signin/suspensions.py`).
"""

from collections.abc import Callable, Collection
from typing import Any

from relay.registry.errors import TwinDeleted
from relay.registry.scripts import lua
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from relay.store.script_keys import DELETION_KEYS, SCRIPT_KEYS

_BATCH = 500


class ExclusionStore:
    """The exclusions of a hosted registry, in Redis. Any method may raise `RegistryUnavailable`.

    Attributes:
        published: false for a shared registry, which has several operators and so publishes no exclusions.
        network: the name of the registry's network, if it has one.
    """

    def __init__(self, redis: Store, clock: Callable[[], float], stir: Callable[[], None], *, published: bool) -> None:
        """Use the registry in `redis`; `stir` is called after each change."""
        self._redis: Any = redis
        self._clock = clock
        self._stir = stir
        self.published = published
        self.network: str | None = None
        self._delete_claim, self._suspend, self._readmit = (
            self._redis.register_script(lua(name)) for name in ("delete_claim.lua", "suspend.lua", "readmit.lua")
        )
        self._delete, self._drop_name = (
            self._redis.register_script(lua(name)) for name in ("delete.lua", "drop_name.lua")
        )

    async def delete(self, twin_id: int, *, forget: bool = False) -> bool:
        """Delete a twin; see `RegistryStore.delete`. With `forget` it is not excluded, which only a copy needs."""
        return await self._change(self._delete(keys=DELETION_KEYS, args=[twin_id, "forget" if forget else ""]))

    async def drop_name(self, twin_id: int, name: str) -> None:
        """Delete a twin's signed name, if it is `name`."""
        await answer_of(self._drop_name(keys=DELETION_KEYS, args=[twin_id, name]))

    async def delete_claim(self, twin_id: int, account: bytes) -> bool:
        """Delete a twin that has an id but no record; return whether `account` was such a twin."""
        names = [*SCRIPT_KEYS, keys.REGISTRY_CLAIMS]
        return await self._change(self._delete_claim(keys=names, args=[twin_id, account.hex()]))

    async def readmit(self, twin_id: int) -> bool:
        """Let a deleted twin register again, under the same id; return whether it was deleted."""
        names = [*SCRIPT_KEYS, keys.REGISTRY_CLAIMS]
        return await self._change(self._readmit(keys=names, args=[twin_id, self._clock(), int(self.published)]))

    async def publish(self, suspended: Collection[int], resumed: Collection[int]) -> None:
        """Publish that twins are suspended or resumed. Twins that have that state, or are deleted, are skipped."""
        if not self.published:
            return
        for state, twins in (("suspended", sorted(suspended)), ("active", sorted(resumed))):
            for start in range(0, len(twins), _BATCH):
                await self._change(self._suspend(keys=SCRIPT_KEYS, args=[state, *twins[start : start + _BATCH]]))

    async def _change(self, call: object) -> bool:
        if changed := bool(await answer_of(call)):
            self._stir()
        return changed

    async def ids(self) -> set[int]:
        """Return the ids of all deleted and suspended twins."""
        return set(map(int, await answer_of(self._redis.zrange(keys.EXCLUDED_IDS, 0, -1))))

    async def page(self, after: int, limit: int) -> tuple[list[bytes], int | None]:
        """Return up to `limit` exclusions as JSON, with an id greater than `after`, and the next cursor or `None`."""
        if not self.published:
            return [], None
        ids = await answer_of(self._redis.zrangebyscore(keys.EXCLUDED_IDS, f"({after}", "+inf", start=0, num=limit))
        entries = await answer_of(self._redis.hmget(keys.EXCLUSIONS, ids)) if ids else []
        return [entry for entry in entries if entry], int(ids[-1]) if len(ids) == limit else None

    async def deleted_twin(self, twin: int | bytes) -> int | None:
        """Return the id of the deleted twin that has this id or key; `None` if there is none."""
        if isinstance(twin, int):
            return twin if await answer_of(self._redis.hexists(keys.DELETED_KEYS, str(twin))) else None
        twin_id = await answer_of(self._redis.hget(keys.DELETED_KEYS, twin.hex()))
        return None if twin_id is None else int(twin_id)

    async def deleted_account(self, twin_id: int) -> bytes | None:
        """Return the account that a deleted twin had; `None` if the twin is not deleted."""
        kept = await answer_of(self._redis.hget(keys.DELETED_KEYS, str(twin_id)))
        return None if kept is None else bytes.fromhex(kept.split()[0].decode())

    async def check(self, *twins: int | bytes) -> None:
        """Raise `TwinDeleted` if one of the ids or keys is that of a deleted twin."""
        for twin in twins:
            if (twin_id := await self.deleted_twin(twin)) is not None:
                raise TwinDeleted(twin_id, network=self.network)
