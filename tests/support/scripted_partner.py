"""A partner network that a test plays: the facts about it, and links and posts in the name of its relay."""

import secrets
import time
from contextlib import asynccontextmanager

import aiohttp
from websockets.asyncio.client import connect

from relay.federation.identity import RelayIdentity
from relay.federation.link_signature import NONCE_BYTES, sign_link
from relay.federation.signature import as_partner, sign_post
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner, PartnerRelay, Share
from rmb_peer.protocol.link.outcomes import SUBPROTOCOL
from rmb_peer.protocol.token import make_token
from rmb_peer.protocol.user_agent import user_agent
from tests.support.link_client import WIDE, LinkClient, speaking
from tests.support.ports import server_port

INVITATION = "ab" * 32


def sharing(partner: bytes, twin_id: int, account: bytes, name: str | None = None, *, is_shared: bool = True):
    """The facts that share an own site with a partner, or no longer."""
    return Share(partner, twin_id, is_shared), Export(partner, twin_id, account, name, is_shared)


class ScriptedPartner:
    """Has one relay, at a port of this test on which nothing listens, and the guests `guest` and `guest + 1`."""

    def __init__(self, name: str, guest: int) -> None:
        self.key = RelayIdentity(secrets.token_bytes(32)).public_key
        self.identity = RelayIdentity(secrets.token_bytes(32))
        self.guest = guest
        self.fact = Partner(self.key, name, INVITATION, is_private=True)
        self.relay = PartnerRelay(self.key, self.identity.public_key, f"ws://127.0.0.1:{server_port()}", None, (1, 1))

    def facts(self):
        guests = [Guest(self.key, self.guest + n, bytes([n + 1]) * 32, f"site{n}", (1, 1)) for n in range(2)]
        return self.fact, self.relay, *guests

    def _introduced(self, headers):
        return as_partner(headers, self.key, self.relay.key)

    @asynccontextmanager
    async def link(self, to: str, *, at: str | None = None):
        """A link to the relay `to`; `at` is the address of one of its processes."""
        proof = sign_link(self.identity, self.relay.name, to, secrets.token_bytes(NONCE_BYTES), time.time())
        async with _speaking(f"ws://{at or to}/", Address(0), additional_headers=self._introduced(proof)) as client:
            yield client

    async def post(self, to: str, envelope) -> tuple[int, str]:
        data = envelope.SerializeToString()
        headers = self._introduced(sign_post(self.identity, self.relay.name, to, data, time.time()))
        async with aiohttp.request("POST", f"http://{to}/", data=data, headers=headers) as response:
            return response.status, await response.text()


def session(relay, member, *, partners: bool = True, waits: bool = False):
    """A site's rmb.2 session, which has announced `partners` or not."""
    token = make_token(member.signer, Address(member.id), int(time.time()))
    agent = user_agent("0.11.0", partners=partners)
    return _speaking(f"{relay.url}/?{token}", Address(member.id), waits=waits, user_agent_header=agent)


@asynccontextmanager
async def _speaking(url, owner, *, waits=False, **options):
    async with (
        connect(url, subprotocols=[SUBPROTOCOL], compression=None, ping_interval=None, **options) as socket,
        speaking(LinkClient(socket, owner, WIDE, True, waits=waits)) as client,
    ):
        yield client
