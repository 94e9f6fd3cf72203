"""Two named networks in this process that are partners."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from relay.network.partners.link_state import LinkState, LinkStates
from tests.support.named_network import Member, NamedRelay, named_relay
from tests.support.waiting import PATIENCE_S, until


async def partner_command(relay: NamedRelay, *words: str):
    """Run `rmb-relay partner WORDS --json`, which must succeed, and return its output."""
    code, out, errors = await relay.command("partner", *words, "--json")
    assert code == 0, errors
    await relay.live.sync()
    return json.loads(out)


async def make_partners(inviter: NamedRelay, joiner: NamedRelay) -> None:
    """Make the networks of two primaries partners, each under its own name."""
    invited = await partner_command(inviter, "invite", joiner.live.network.name)
    await partner_command(joiner, "join", invited["invitation"])


async def share(owner: NamedRelay, partner: NamedRelay, *sites: Member, is_shared: bool = True) -> None:
    """Share sites of `owner`, or stop that, and wait until the relay `partner` knows it."""
    action = "share" if is_shared else "unshare"
    await partner_command(owner, action, partner.live.network.name, *(str(site.id) for site in sites))
    partners, key = partner.live.directory.partners, owner.live.network.key
    await until(lambda: all((site.id in partners.shared_by(key)) == is_shared for site in sites))


@asynccontextmanager
async def partner_networks(folder: Path, *flags: str, tls: str = "off") -> AsyncIterator[tuple[NamedRelay, NamedRelay]]:
    """The primaries of the partners `acme` and `globex`, which share nothing yet."""
    async with (
        named_relay(folder / "acme", *flags, tls=tls) as acme,
        named_relay(folder / "globex", *flags, tls=tls, network="globex") as globex,
    ):
        await make_partners(acme, globex)
        yield acme, globex


async def state_with(relay: NamedRelay, partner: bytes, condition) -> LinkState:
    """Wait until the state of a relay's link with a partner meets a condition."""
    async with asyncio.timeout(PATIENCE_S):
        while not condition(state := (await LinkStates(relay.redis).read()).get(partner, LinkState())):
            await asyncio.sleep(0.02)
    return state
