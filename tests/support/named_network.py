"""Relays of a named network in this process, each with a Valkey of its own, and sites that have joined."""

import io
import json
import time
from asyncio import to_thread
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
from websockets.asyncio.client import connect

from relay import cli
from relay.app import RelayApp
from relay.settings.flags import parse_arguments
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.invitation import Invitation, read_invitation
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.token import make_token
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.claim import Claim
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.urls import parse_registry_url
from tests.support.hosted_registry import signer
from tests.support.ports import server_port
from tests.support.services import valkey
from tests.support.status_token import TOKEN_FLAG


class Member(NamedTuple):
    """A site that has joined and published its record."""

    id: int
    signer: Signer


@dataclass
class NamedRelay:
    """A running relay on loopback. `request` and `client` need one without TLS."""

    app: RelayApp
    redis: Any
    redis_url: str

    @property
    def live(self):
        return self.app.network.live

    @property
    def name(self) -> str:
        return self.app.address

    @property
    def url(self) -> str:
        return self.app.url

    @property
    def registry_url(self) -> str:
        return f"{self.url.replace('ws', 'http', 1)}/registry/v1"

    async def command(self, *words: str) -> tuple[int, str, str]:
        """Run `rmb-relay WORDS` on this relay's Redis; return the exit code and both outputs. One at a time."""
        with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as errors:
            try:
                code = await to_thread(cli.main, [*words, "--redis", self.redis_url])
            except SystemExit as ended:
                code = ended.code
        return code, out.getvalue(), errors.getvalue()

    async def invite(self, *words: str) -> Invitation:
        code, out, errors = await self.command("invite", "--json", *words)
        assert code == 0, errors
        return read_invitation(json.loads(out)["invitation"])

    async def request(self, method, path, body=None, *, key=None, ticket=None) -> tuple[int, Any]:
        """Send a request to the registry, signed by `key`; return the status and the JSON."""
        credentials = Credentials(key, [self.url], lambda _: ticket)
        headers = credentials.headers(parse_registry_url(self.registry_url), int(time.time()))
        async with aiohttp.request(method, self.registry_url + path, json=body, headers=headers) as response:
            return response.status, await response.json()

    async def claim(self, key: Signer, ticket: str | None, name: str | None = None) -> tuple[int, Any]:
        return await self.request("POST", "/twins", Claim.make(key, self.name, name).to_json(), ticket=ticket)

    async def publish(self, member: Member, version: int = 1) -> tuple[int, Any]:
        twin = Twin(member.id, member.signer.account, frozenset([self.name]), None, version)
        return await self.request("PUT", f"/twins/{member.id}", sign_twin(twin, member.signer).to_json())

    async def join(self, name: str, *groups: str, key: Signer | None = None) -> Member:
        """Invite a site, claim its id and publish its record. Its key is `signer(name)` by default."""
        invitation = await self.invite("--for", name, "--once", *(f"--group={group}" for group in groups))
        status, body = await self.claim(key := key or signer(name), invitation.ticket)
        assert status == 201, body
        status, body = await self.publish(member := Member(body["id"], key))
        assert status == 201, body
        return member

    def client(self, member: Member, session: str | None = None) -> connect:
        """A signed-in WebSocket client: `async with relay.client(member) as client`."""
        token = make_token(member.signer, Address(member.id, session), int(time.time()))
        return connect(f"{self.url}/?{token}", compression=None, ping_interval=None)


@asynccontextmanager
async def relay_on(redis: Any, redis_url: str, folder: Path, *flags: str, port: int = 0) -> AsyncIterator[NamedRelay]:
    """A relay with exactly these flags on an existing Redis, for restarts and for several processes."""
    address = f"127.0.0.1:{port or server_port()}"
    place = ["--listen", address, "--domain", address, "--redis", redis_url, "--data", str(folder), "--drain-s", "0"]
    place += [TOKEN_FLAG] * any(flag.startswith("--admin-listen") for flag in flags)
    async with RelayApp(parse_arguments([*place, *flags], raises=True)) as app:
        yield NamedRelay(app, redis, redis_url)


@asynccontextmanager
async def named_relay(
    folder: Path, *flags: str, join: Invitation | None = None, tls: str = "off", port: int = 0, network: str = "acme"
) -> AsyncIterator[NamedRelay]:
    """The primary of `network`, or with `join` a further relay. Its data is in `folder`."""
    folder.mkdir(parents=True, exist_ok=True)
    entry = ["--join", join.text()] if join else ["--network", network]
    async with AsyncExitStack() as stack:
        server, redis = await stack.enter_async_context(valkey(folder))
        relay = relay_on(redis, server.url, folder, *entry, "--tls", tls, *flags, port=port)
        yield await stack.enter_async_context(relay)
