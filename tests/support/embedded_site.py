"""A gateway process that runs its own embedded Redis."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

from rmb_peer.embedded.valkey import EmbeddedValkey
from tests.support.programs import GatewayProgram, Site, running


@asynccontextmanager
async def embedded_site(folder: Path, relay_url: str, secret: str) -> AsyncIterator[Site]:
    """A connected site. Its `store` only has the URL, since the gateway owns the server."""
    gateway = GatewayProgram([relay_url], "embedded:socket", secret, "--data", str(folder))
    async with running(gateway):
        await gateway.connected()
        place = Site(gateway, EmbeddedValkey(folder, None, "everysec", 0))
        async with aclosing(place.redis):
            yield place
