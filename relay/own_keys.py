"""What identifies a relay: its signing key, its own TLS key, its network, and the description in its invitations."""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from relay.directory.identity import keep_network
from relay.entrance.certificates import CertificateBad, Certificates, pin_of_file
from relay.entrance.own_certificate import open_own_certificate
from relay.federation.identity import RelayIdentity
from relay.federation.inbound.factory import open_identity
from relay.settings.about import about_relay
from relay.settings.config import RelayConfig
from relay.signin.invitations import Invitations, RelayDescription
from relay.start_failed import StartFailed
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import STORE_ERRORS, Store
from relay.store.disk import sync_to_disk
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.errors import reason_of
from rmb_peer.store.replica_setting import split_replicas

if TYPE_CHECKING:
    from relay.directory.live import LiveDirectory

LOOK_S = 5.0
"""Seconds between two checks of whether Redis was emptied. In a network, the directory notices that sooner."""

PING_S_MAX = 1.0
RESTORE_S_MAX = 20.0
"""Seconds for which a stopping relay waits for a sign of life from Redis, and then for storing what Redis has lost."""

_LOG = get_logger("relay")


class OwnKeys:
    """Holds what identifies this relay, and stores all of it again if Redis loses any of it.

    Attributes:
        certificates: set with `--tls own`; `about` then has their pin.
        live: set once the relay's network has opened.
        is_tls_key_replaced: whether Redis has another TLS key than the one that this process has started with.
    """

    def __init__(
        self,
        identity: RelayIdentity,
        certificates: Certificates | None,
        about: RelayDescription,
        store: Store,
        secrets: dict[str, bytes | str],
        replaced: Sequence[bytes],
        settings: Mapping[str, int],
    ) -> None:
        """`secrets` has the private keys that `store` holds, by Redis key, and `replaced` the retired public ones.

        `settings` has what commands need of the relay's flags, by Redis key. A key with the value 0 is deleted.
        """
        self.identity = identity
        self.certificates = certificates
        self.about = about
        self.live: LiveDirectory | None = None
        self.is_tls_key_replaced = False
        self._redis: Any = store
        self._secrets = secrets
        self._replaced = replaced
        self._settings = settings

    async def store_description(self, invitations: Invitations) -> None:
        """Store what commands need to know about this relay, and put its keys on disk. A failure is only logged."""
        try:
            await self._store(invitations)
        except RegistryUnavailable as error:
            text = "cannot store this relay's details for `rmb-relay invite`"
            event(_LOG, logging.WARNING, text, reason=error.detail)

    async def describe_for_repair(self, invitations: Invitations) -> None:
        """After a failed start, let commands act with this relay's key, unless another relay runs on this Redis."""
        with suppress(*STORE_ERRORS):
            seconds, _ = await self._redis.time()
            stored = await invitations.about()
            if stored is None or not await self._redis.zcount(keys.PROCESSES, seconds * 1000, "+inf"):
                await invitations.tell(replace(stored or self.about, key=self.about.key))

    async def run(self, invitations: Invitations) -> None:
        """Call `restore` periodically, until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            with suppress(RegistryUnavailable):  # the outage is logged elsewhere
                await self.restore(invitations)
                if self.certificates and (stored := await answer_of(self._redis.get(keys.TLS_KEY))):
                    self.is_tls_key_replaced = stored != self._secrets.get(keys.TLS_KEY)

    async def restore(self, invitations: Invitations) -> None:
        """Store everything again if Redis has lost a part, as one shard can. Raise `RegistryUnavailable` on failure."""
        optional = {keys.REPLACED_KEYS: self._replaced, **self._settings}
        of_network = () if self.live is None else (keys.NETWORK, keys.FORMAT)
        expected = [keys.ABOUT, *self._secrets, *of_network, *filter(optional.get, optional)]
        if not all([await answer_of(self._redis.exists(key)) for key in expected]):
            await self._store(invitations)
            event(_LOG, logging.WARNING, "Redis had lost this relay's keys: they are stored again")

    async def restore_before_stop(self, invitations: Invitations) -> None:
        """Check Redis a last time: if it was just emptied, only this process still has the keys and the directory."""
        with suppress(RegistryUnavailable, TimeoutError):  # the outage is logged elsewhere
            await asyncio.wait_for(answer_of(self._redis.exists(keys.ABOUT)), PING_S_MAX)
            async with asyncio.timeout(RESTORE_S_MAX):
                await self.restore(invitations)
                if self.live is not None:
                    await self.live.look()

    async def _store(self, invitations: Invitations) -> None:
        """Write the keys first, because a network without them cannot start."""
        for key, value in self._secrets.items():
            await answer_of(self._redis.set(key, value, nx=True))
        if self._replaced:
            await answer_of(self._redis.hset(keys.REPLACED_KEYS, mapping=dict.fromkeys(self._replaced, 1)))
        for key, number in self._settings.items():
            await answer_of(self._redis.set(key, number) if number else self._redis.unlink(key))
        if self.live is not None:
            await keep_network(self._redis, self.live.network)
        await answer_of(invitations.tell(self.about))
        await answer_of(sync_to_disk(self._redis))


async def _replaced_keys(redis: Any) -> list[bytes]:
    """Finish an interrupted `rmb-relay replace-key`, and return the keys and pins in `keys.REPLACED_KEYS`."""
    try:
        if not await redis.exists(keys.REPLACED_KEYS):
            return []
        from relay.signin.new_secrets import PENDING, finish_replacement

        await finish_replacement(redis)
        return [field for field in await redis.hkeys(keys.REPLACED_KEYS) if field != PENDING.encode()]
    except (*STORE_ERRORS, RegistryUnavailable) as error:
        raise StartFailed(f"cannot read the relay's keys: {reason_of(error)}") from error


async def open_own_keys(
    config: RelayConfig,
    store: Store,
    domains: frozenset[str],
    port: int,
    run: Callable[..., None],
    now_s: Callable[[], float],
) -> OwnKeys:
    """Load or create the relay's keys, and pass the coroutine that renews its own certificate to `run`.

    Raises:
        StartFailed: the TLS key or certificate is unusable.
        IdentityFailed: the signing key cannot be loaded.
    """
    replaced = await _replaced_keys(store)
    tls_pin = certificates = None
    if config.limits.tls_own:
        try:
            own = await open_own_certificate(config.data_folder, store, domains, now_s)
            tls_pin = pin_of_file(own.file)
            certificates = Certificates(own.file, own.key_file)
        except CertificateBad as error:
            raise StartFailed(f"--tls own: {error}") from None
        run(own.run())
    identity = await open_identity(config.inbound.key_file, store)
    if identity.public_key.hex().encode() in replaced:
        raise StartFailed("`rmb-relay replace-key` has replaced this relay's key: set --key-file to the new file")
    try:
        kept = (keys.GUARDED, keys.IDENTITY, keys.TLS_KEY)
        secrets = {key: value for key in kept if (value := await store.get(key))}
    except STORE_ERRORS as error:
        raise StartFailed(f"cannot read the relay's keys: {reason_of(error)}") from error
    about = about_relay(config, port, identity.public_key, tls_pin)
    url = next(iter(config.redis_cluster), config.redis_url)
    replaced = await _replaced_keys(store)  # a new TLS key may have retired the former one
    replicas = max(0, split_replicas(url)[1]) if url else 0  # commands apply the default of a Sentinel URL themselves
    settings = {keys.REPLICAS: replicas, keys.REUSABLE: int(config.network.safe_defaults is False)}
    return OwnKeys(identity, certificates, about, store, secrets, replaced, settings)
