"""The HTTP client with which a relay calls another relay of its network."""

import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any

from relay.federation.identity import RelayIdentity
from relay.network.connection_errors import PeerTrust
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.signatures import KeyType
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.http import TOTAL_S_MAX, JsonClient, Reply
from rmb_peer.registry.network.relay_entries import fetch_relay_entries
from rmb_peer.registry.read_limits import PageBudget
from rmb_peer.registry.urls import WELL_KNOWN_PATH, http_of_relay, parse_registry_url
from rmb_peer.runtime.network.relay_trust import RelayTrust, is_untrusted


class RelaySigner:
    """A relay's key as a `Signer`."""

    key_type: KeyType = "ed25519"

    def __init__(self, identity: RelayIdentity) -> None:
        self._identity = identity
        self.account = identity.public_key

    def sign(self, message: bytes) -> bytes:
        """Return the 65-byte signature of `message`."""
        return b"e" + self._identity.sign(message)


class PeerClient(JsonClient):
    """A client of another relay's registry. Each request is signed with this relay's key."""

    def __init__(
        self, relay: Relay, identity: RelayIdentity, *, total_s: float = TOTAL_S_MAX, budget: PageBudget | None = None
    ) -> None:
        self._budget = budget
        self.relay = relay
        self.own_key = identity.public_key
        self._url = parse_registry_url(http_of_relay(relay.url))
        self._credentials = Credentials(RelaySigner(identity))
        with _trust_in(relay).applied():
            super().__init__(self._url.base, total_s=total_s)

    async def request(self, method: str, path: str, *, headers: dict[str, str] | None = None, **options: Any) -> Reply:
        proof = self._credentials.headers(self._url, int(time.time()))
        reply = await super().request(method, path, headers=proof | (headers or {}), budget=self._budget, **options)
        if reply.status == HTTPStatus.UNAUTHORIZED and "set the clock" in (reply.error or ""):
            return replace(reply, body={"error": f"its clock and this relay's differ, so {reply.error}"})
        return reply

    async def aclose(self) -> None:
        """Close the client, for `contextlib.aclosing`."""
        await self.close()


async def card_of(relay: Relay, keys: NetworkKeys, timeout_s: float = TOTAL_S_MAX) -> dict[str, Any] | None:
    """Return a relay's `/.well-known/rmb`, if it responds at its address, with its key. Its TLS may have changed."""
    trust = _trust_in(relay)
    with suppress(RegistryUnavailable):
        try:
            card = (await _get(relay, trust, timeout_s, WELL_KNOWN_PATH)).body
        except RegistryUnavailable as error:
            if not is_untrusted(error):
                return None
            get = partial(_get, relay, trust.unverified(), timeout_s)
            told = await fetch_relay_entries(relay.url, keys, get)
            card = (await get(WELL_KNOWN_PATH)).body if told.relay.key == relay.key else None
        if isinstance(card, dict) and card.get("relay_key") == relay.key.hex():
            return card
    return None


async def _get(relay: Relay, trust: RelayTrust, timeout_s: float, path: str) -> Reply:
    with trust.applied():
        client = JsonClient(http_of_relay(relay.url), connect_s=timeout_s, total_s=timeout_s)
    try:
        return await client.request("GET", path)
    finally:
        await client.close()


def _trust_in(relay: Relay) -> RelayTrust:
    (trust := PeerTrust()).learn([relay])
    return trust
