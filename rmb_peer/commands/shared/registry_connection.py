"""Opens a site's registry for a command."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.protocol.identity import Identity
from rmb_peer.registry.base import Registry
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.opening import open_registry
from rmb_peer.runtime.configuration.site_files import relay_file
from rmb_peer.transport.tickets import Tickets


@asynccontextmanager
async def site_registry(
    config: GatewayConfig, identity: Identity | None, path: Path | None = None
) -> AsyncIterator[Registry]:
    """Yield the registry that `config` names, opened with its tickets and TLS pins, and authenticated as `identity`.

    `path` is the configuration file, beside which the gateway saves the relays of a named network.
    """
    tickets = Tickets(config.relay_ticket_file, config.relay)
    credentials = Credentials(None if identity is None else identity.signer, config.relay, tickets.of)
    with config.trust().applied():
        registry = open_registry(*config.registry_urls, relays=config.relay, credentials=credentials)
        if path is not None and (view := registry.network()) is not None:
            view.relay_file = relay_file(path)
        try:
            yield registry
        finally:
            await registry.close()
