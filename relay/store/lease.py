"""The relay's leases, for jobs that only one relay process may do at a time; see `rmb_peer.store.lease`."""

import secrets
from collections.abc import Callable
from typing import Any

from relay.store.client import Store
from relay.store.keys import lease_key
from rmb_peer.store.full import call_despite_full
from rmb_peer.store.heartbeats import Renewal
from rmb_peer.store.lease import LEASE_S, BaseLease

RELEASE = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('DEL', KEYS[1])"


class Lease(BaseLease):
    """A lease in the relay's Redis, which may be a cluster."""

    def __init__(
        self,
        store: Store,
        name: str,
        *,
        lease_s: float = LEASE_S,
        now_s: Callable[[], float] | None = None,
    ) -> None:
        """Create the lease without acquiring it. The caller closes `store`; see `BaseLease` for the rest."""
        super().__init__(name, lease_s=lease_s, now_s=now_s)
        self._store: Any = store  # the plain and cluster clients have needlessly different types
        self._key = lease_key(name)
        self._holder = secrets.token_hex(8)  # per instance, so exclusion also holds within one process
        self._renewal = Renewal(self._store.execute_command, self._key, lease_s)

    async def _claim(self) -> bool:
        return bool(
            await self._renewal.renew(self._holder)
            or await call_despite_full(
                self._store.execute_command, "SET", self._key, self._holder, "NX", "PX", self._milliseconds
            )
        )

    async def _give_up(self) -> None:
        await self._store.eval(RELEASE, 1, self._key, self._holder)
