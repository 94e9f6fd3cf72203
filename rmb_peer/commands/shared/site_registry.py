"""Questions that a command puts to a site's registry: whose a key is, and which twin a site name stands for."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from rmb_peer.commands.shared.secret import read_secret
from rmb_peer.gateway.config import GatewayConfig, load_site
from rmb_peer.protocol.errors import BadSecret
from rmb_peer.protocol.identity import Identity
from rmb_peer.registry.base import NotAdmitted, Registry, RegistryRefused, RegistryUnavailable
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.opening import open_registry
from rmb_peer.transport.tickets import Tickets

KEY_LOOKUP_S_MAX = 10.0
"""Seconds for which the start of a gateway waits to learn whether a key is one of the site's."""


@asynccontextmanager
async def site_registry(config: GatewayConfig, identity: Identity | None) -> AsyncIterator[Registry]:
    """Yield the registry that `config` names, opened with its tickets and TLS pins, and authenticated as `identity`."""
    tickets = Tickets(config.relay_ticket_file, config.relay)
    credentials = Credentials(None if identity is None else identity.signer, config.relay, tickets.of)
    with config.trust().applied():
        registry = open_registry(*config.registry_urls, relays=config.relay, credentials=credentials)
        try:
            yield registry
        finally:
            await registry.close()


def is_foreign_key(path: Path, identity: Identity) -> bool:
    """Return whether the registry of the site in `path` says that `identity` is not a key of the site's twin.

    It is false while the registry is offline, so that a gateway with a working key can start then.
    """
    site = load_site(path)
    own = _identity_of(site)
    if own is not None and own.account == identity.account:
        return False

    async def ask() -> bool:
        async with asyncio.timeout(KEY_LOOKUP_S_MAX), site_registry(site, identity) as registry:
            if (twin := await registry.get_by_account(identity.account)) is None:
                return True
            of_site = None if own is None else await registry.get_by_account(own.account)
            return of_site is not None and of_site.id != twin.id

    try:
        return asyncio.run(ask())
    except NotAdmitted:
        return True
    except (RegistryUnavailable, RegistryRefused, TimeoutError):  # refused: an expired key, which the gateway reports
        return False


def _identity_of(site: GatewayConfig) -> Identity | None:
    """Return the identity in the site's mnemonic file; `None` if it is unusable, as when the root key is offline."""
    if site.mnemonic_file is not None:
        with suppress(BadSecret):
            return Identity.from_secret(read_secret(None, site.mnemonic_file), site.key_type, os.urandom)
    return None
