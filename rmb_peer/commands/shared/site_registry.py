"""Questions that a command puts to a site's registry: whose a key is, and which twin a site name stands for."""

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from rmb_peer.commands.shared.command_line import check_site_database, complain
from rmb_peer.commands.shared.registry_connection import site_registry
from rmb_peer.commands.shared.secret import read_secret
from rmb_peer.gateway.configuration.config import GatewayConfig, load_site
from rmb_peer.protocol.errors import BadRequest, BadSecret
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.site_names import split_sites
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import NotAdmitted, RegistryRefused, RegistryUnavailable
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.configuration.site_files import named_config, nearby_config
from rmb_peer.runtime.display.printable import printable
from rmb_peer.sdk.site_redis import redis_and_site
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import AWAY, open_redis
from rmb_peer.store.url import public_url

KEY_LOOKUP_S_MAX = 10.0
"""Seconds for which the start of a gateway waits to learn whether a key is one of the site's."""


def is_foreign_key(path: Path, identity: Identity) -> bool:
    """Return whether the registry of the site in `path` says that `identity` is not a key of the site's twin.

    It is false while the registry is offline or does not admit the site. A gateway with a working key then starts with
    the site's settings and reports the problem, instead of using the default relay without the site's rules.

    Raises:
        BadRequest: only the site's name says that the key is another twin's. Any twin could have taken that name.
    """
    site = load_site(path)
    own = _identity_of(site)
    if own is not None and own.account == identity.account:
        return False

    async def compare(registry: Registry) -> bool:
        if (twin := await registry.get_by_account(identity.account)) is None:
            return True
        with suppress(RegistryRefused):  # the site's file has a revoked key
            if own is not None and (of_site := await registry.get_by_account(own.account)) is not None:
                return of_site.id != twin.id
        if site.name and (named := await registry.get_by_name(site.name)) is not None and named.id != twin.id:
            raise BadRequest(
                f"this is a key of twin {twin.id}, but the site's name {site.name} belongs to twin {named.id}: to use "
                f"{path} with this key, name it with --config; otherwise start in another directory"
            )
        return False

    async def ask() -> bool:
        async with asyncio.timeout(KEY_LOOKUP_S_MAX):
            for reader in filter(None, (identity, own)):
                with suppress(NotAdmitted):
                    async with site_registry(site, reader, path) as registry:
                        return await compare(registry)
        return False

    try:
        return asyncio.run(ask())
    except (RegistryUnavailable, RegistryRefused, TimeoutError):  # refused: an expired key, which the gateway reports
        return False


async def resolve_name(registry: Registry, name: str, site: GatewayConfig | None) -> int:
    """Return the twin that a name stands for at a site. Like any first use, this pins the name.

    Raises:
        UnknownName: no site has the name, or it is that of a group.
        RegistryUnavailable: the registry is offline, or contradicts the pin.
    """
    names = SiteNames(
        registry, {} if site is None else site.local_names, quiet=True, follow=bool(site and site.follow_names)
    )
    names.hide(() if site is None else site.groups.names)
    try:
        return await names.resolve(name)
    finally:
        await names.close()


@asynccontextmanager
async def with_pins_of(prog: str, registry: Registry, redis_url: str | None) -> AsyncIterator[None]:
    """Within the block, make `registry` check its records and names against those that the gateway has pinned.

    The pins are in the Redis at `redis_url`. If that is unavailable, print a warning and skip the check.
    """
    if redis_url is None:
        yield
        return
    try:
        redis = open_redis(redis_url)
    except ValueError:
        complain(prog, "not compared with the gateway's pinned keys: give its Redis with --redis URL")
        yield
        return
    try:
        try:
            await redis.ping()
            registry.remember(KnownTwins.in_redis(redis.execute_command))
            if (pins := registry.known_twins()) is not None and (problem := await pins.check_address(quiet=True)):
                complain(prog, printable(problem))
        except AWAY as error:
            reason = printable(reason_of(error)).rstrip(".")
            complain(
                prog, f"not compared with the gateway's pinned keys: no Redis at {public_url(redis_url)} ({reason})"
            )
        yield
    finally:
        await redis.aclose()


def twin_ids(prog: str, sites: Sequence[int | str], config: str | None) -> list[int]:
    """Return the twin id of each id or name, as the site that `--config` selects sees it. No gateway has to run.

    Raises:
        BadRequest: there is no site directory, or no site has one of the names.
        RegistryUnavailable, RegistryRefused: the registry cannot be asked.
    """
    if not split_sites(sites)[1]:
        return list(map(int, sites))
    path = named_config(config) or nearby_config()
    if path is None:
        raise BadRequest("a site name is looked up with the site's settings: give --config, or the twin id")
    site = load_site(path)
    known = [site.local_names.get(one, one) if isinstance(one, str) else one for one in sites]
    if not split_sites(known)[1]:
        return list(map(int, known))

    async def ask(url: str) -> list[int]:
        async with (
            site_registry(site, _identity_of(site), path) as registry,
            with_pins_of(prog, registry, url),
        ):
            return [one if isinstance(one, int) else await resolve_name(registry, one, site) for one in known]

    try:
        url, source = redis_and_site(None, path, None)
        if source:
            check_site_database(prog, url, source)
        return asyncio.run(ask(url))
    except ValueError as error:
        raise BadRequest(str(error)) from None


def _identity_of(site: GatewayConfig) -> Identity | None:
    """Return the identity in the site's mnemonic file; `None` if it is unusable, as when the root key is offline."""
    if site.mnemonic_file is not None:
        with suppress(BadSecret):
            return Identity.from_secret(read_secret(None, site.mnemonic_file), site.key_type, os.urandom)
    return None
