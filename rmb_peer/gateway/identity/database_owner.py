"""The owner of a Redis database: the site whose gateway used it last. No other site may send its waiting messages.

Every release has stored its own registry record, so the owner needs no Redis key of its own. Sites are compared by
their keys and their named network, because twin ids and registry addresses can change.
"""

import asyncio
import json
import logging
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from rmb_peer.durable import keys as durable_keys
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.ss58 import decode_account, encode_account
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues import keys
from rmb_peer.registry.errors import AccountDeleted, NotAdmitted, RegistryRefused, RegistryUnavailable
from rmb_peer.registry.persistent_cache import decode_twin
from rmb_peer.registry.urls import network_key_of
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.service_manager import waiting_for_registry
from rmb_peer.store.full import Call

if TYPE_CHECKING:  # shell commands import this module, and must start quickly
    from rmb_peer.gateway.configuration.config import GatewayConfig
    from rmb_peer.gateway.identity.standby_key import OpenRegistry
    from rmb_peer.registry.base import Registry

OpenAtRelays = Callable[[Sequence[str]], AbstractAsyncContextManager["Registry"]]

OWN_DATABASE = "Give each site a database of its own, as in --redis redis://HOST:6379/1"

_UNSENT = (
    keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS, keys.LOCAL_REPLIES, keys.TAKING_REPLIES, keys.PUBLICATIONS,
    keys.TAKING_PUBLICATIONS, f"{keys.TAKING_PUBLICATIONS}:batch", keys.TOPIC_OUTBOX, keys.ORDERED, keys.ORDER_OUTBOX,
    durable_keys.DESTINATIONS,
)  # fmt: skip
"""The keys that exist only while messages wait to be sent. The outbox also exists while it is empty."""

_LOG = get_logger("gateway")


@dataclass(frozen=True, slots=True)
class Owner:
    """The site that a database belongs to.

    Attributes:
        label: its twin id and account, for messages.
        accounts: its current and former root keys and its working keys, as SS58 addresses.
        network: the key of its named network, if it is in one.
    """

    label: str
    accounts: frozenset[str]
    network: bytes | None = None

    def is_of_another_network(self, registry: str | None) -> bool:
        """Return whether this owner and a site with this `registry` setting are in different named networks."""
        return self.network is not None and network_key_of(registry) not in (None, self.network)

    async def unless_own(self, config: "GatewayConfig", account: bytes, open_registry: "OpenRegistry") -> str | None:
        """Return a description of this owner, or `None` if it is the site with these settings and this key.

        Raises:
            RegistryUnavailable: the key is new to the database, and the registry cannot say whose it is.
            RegistryRefused: the key has been revoked.
        """
        if self.is_of_another_network(config.registry):
            return f"{self.label} of another network"
        if encode_account(account) in self.accounts:
            return None
        async with open_registry() as registry:
            twin = await registry.get_by_account(account)
        return self.label if twin is None or self.accounts.isdisjoint(_accounts_of(twin)) else None

    async def is_current(self, config: "GatewayConfig", open_registry: "OpenRegistry") -> bool:
        """Return whether this owner is still in the registry of `config`. In its own network, only a removal ends that.

        Raises:
            RegistryUnavailable: the registry cannot say.
        """
        is_listed = False
        with suppress(NotAdmitted, ValueError):  # ValueError: the stored account is damaged
            async with open_registry() as registry:
                for account in map(decode_account, self.accounts):
                    try:
                        is_listed |= await registry.get_by_account(account) is not None
                    except AccountDeleted:
                        return False
                    except RegistryRefused:  # the site has replaced this key
                        is_listed = True
        return is_listed or (self.network is not None and self.network == network_key_of(config.registry))


def owner_in(record: bytes | None) -> Owner | None:
    """Return the owner that a value of `keys.OWN_RECORD` names; `None` if it is missing or invalid."""
    if record is None or (twin := decode_twin(record, None)) is None:
        return None
    network = network_key_of(str(json.loads(record)["registry"]))
    return Owner(f"twin {twin.id} ({encode_account(twin.account)})", _accounts_of(twin), network)


async def read_owner(call: Call) -> Owner | None:
    """Return the owner of a database; `None` if no gateway has used it."""
    if (owner := owner_in(await call("GET", keys.OWN_RECORD))) is not None:
        return owner
    stated = await call("HMGET", keys.STATUS, "twin", "account")
    twin_id, account = (printable((value or b"").decode(errors="replace")) for value in stated)
    return Owner(f"twin {twin_id} ({account})", frozenset({account})) if account else None


async def check_owner(config: "GatewayConfig", account: bytes, open_at: OpenAtRelays, url: str, call: Call) -> None:
    """Return once the gateway with the key `account` may use the database at `url`. Nothing is written.

    Raises:
        OtherError: another site has messages in it or is in a named network, or the registry rejects the key.
        RedisError: Redis is unavailable.
    """
    from rmb_peer.endpoint.stored_relays import relay_finder
    from rmb_peer.gateway.identity.own_record import RETRY_S_FIRST, RETRY_S_MAX
    from rmb_peer.gateway.identity.own_relays import relay_policy

    async def is_protected() -> bool:
        return not config.take_over and bool(await call("EXISTS", *_UNSENT) or await call("XLEN", keys.OUTBOX))

    @asynccontextmanager
    async def open_registry() -> AsyncIterator["Registry"]:
        find_relays = relay_finder(config.registry, url, relay_policy(config))  # the configured ones may have moved
        async with open_at(config.relay if find_relays is None else await find_relays()) as registry:
            yield registry

    if (owner := await read_owner(call)) is None:
        return
    is_guarded = not config.take_over and bool(owner.network or network_key_of(config.registry))
    backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
    with waiting_for_registry():
        while True:
            try:
                other = await owner.unless_own(config, account, open_registry)
                is_kept = (
                    is_guarded
                    and other is not None
                    and (owner.is_of_another_network(config.registry) or await owner.is_current(config, open_registry))
                )
                break
            except RegistryUnavailable as error:
                if not is_guarded and not await is_protected():
                    event(_LOG, logging.WARNING, "another key has used this Redis database", owner=owner.label)
                    return
                text = "waiting for the registry of twins to confirm that this Redis database is ours"
                event(_LOG, logging.WARNING, text, owner=owner.label, reason=error.detail)
            await asyncio.sleep(backoff.next_s())
    if other is None:
        return
    if await is_protected():
        raise OtherError(
            f"this Redis database belongs to {other}, whose messages wait in it. Nothing was changed. {OWN_DATABASE}. "
            "To send those messages as this site, start once with --take-over"
        )
    if is_kept:
        raise OtherError(
            f"this Redis database belongs to {other}. Nothing was changed. {OWN_DATABASE}. "
            "If that site is no longer used, start once with --take-over"
        )
    event(_LOG, logging.WARNING, "taking over the Redis database of another site", owner=other)


def _accounts_of(twin: Twin) -> frozenset[str]:
    accounts = (twin.account, *(root.account for root in twin.roots), *(working.key for working in twin.keys))
    return frozenset(map(encode_account, accounts))
