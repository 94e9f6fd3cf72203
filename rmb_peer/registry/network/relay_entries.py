"""Asks an address which relay it is, without credentials and without trusting its certificate."""

import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.relay_entries import NONCE_BYTES, RelayEntries
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.http import JsonClient, Reply
from rmb_peer.registry.urls import REGISTRY_PATH, http_of_relay
from rmb_peer.runtime.network.relay_trust import current_trust, is_untrusted

FETCH_S_MAX = 5.0

RESPONSE_BYTES_MAX = 256 * 1024


class InvitationEnded(RegistryRefused):
    """The network has replaced its key. With `for_members`, a site that has joined already still finds it."""

    def __init__(self, for_members: Invitation) -> None:
        super().__init__("this invitation ended when the network replaced its key: ask for a new one")
        self.for_members = for_members


async def fetch_relay_entries(
    url: str, keys: NetworkKeys, get: Callable[[str], Awaitable[Reply]] | None = None
) -> RelayEntries:
    """Return the verified entries of the relay at a WebSocket URL.

    Any relay that the network has ever listed can make such a response, so check which one it is.

    Args:
        url: the address to ask.
        keys: the keys that the caller trusts. The result may have later ones.
        get: requests a path with its query from that address, for a caller that restricts addresses.

    Raises:
        RegistryUnavailable: no relay of this network responds there.
    """
    nonce = secrets.token_bytes(NONCE_BYTES)
    reply = await (get or partial(_request, "GET", url))(f"{REGISTRY_PATH}/network/relays?nonce={nonce.hex()}")
    if reply.status != HTTPStatus.OK:
        raise RegistryUnavailable(f"{url} does not return its signed entry: status {reply.status}")
    try:
        return RelayEntries.read(reply.body, keys, nonce)
    except (BadRequest, InvalidSignature):
        raise RegistryUnavailable(f"{url} did not prove that it is a relay of this network") from None


async def return_entry(url: str, *entries: Entry) -> None:
    """Give public entries to a relay that is behind, such as its own or the keys, or raise `RegistryUnavailable`."""
    await _request("POST", url, f"{REGISTRY_PATH}/network/entries", {"entries": [one.to_json() for one in entries]})


async def ask_inviter(invitation: Invitation, get: Callable[[str], Awaitable[Reply]] | None) -> RelayEntries | None:
    """Return the entries of an invitation's relay; `None` if its address does not prove to have that relay's key.

    Raises:
        InvitationEnded: that is because the network has replaced its keys.
    """
    if invitation.keys is not None:
        with suppress(RegistryUnavailable):
            told = await fetch_relay_entries(invitation.relay, invitation.keys, get)
            if told.relay.key == invitation.relay_key:
                return told
            if told.keys.is_later_than(invitation.keys):
                address = Invitation(invitation.relay, told.relay.key, invitation.registry, tls_pin=told.relay.tls_pin)
                raise InvitationEnded(replace(address, network_key=invitation.network_key, known=told.keys))
    return None


async def present_pin(invitation: Invitation, get: Callable[[str], Awaitable[Reply]] | None = None) -> str | None:
    """Return the TLS pin that the relay of an invitation proves to have now; the invitation's if it proves nothing."""
    if invitation.relay.lower().startswith("wss:") and (told := await ask_inviter(invitation, get)):
        return told.relay.tls_pin
    return invitation.tls_pin


async def send_invited(
    invitation: Invitation,
    send: Callable[[str | None], Awaitable[Reply]],
    get: Callable[[str], Awaitable[Reply]] | None = None,
) -> Reply:
    """Await `send` with the invitation's TLS pin; if it rejects the certificate, again with the `present_pin`."""
    try:
        return await send(invitation.tls_pin)
    except RegistryUnavailable as error:
        if not is_untrusted(error) or (pin := await present_pin(invitation, get)) == invitation.tls_pin:
            raise
    return await send(pin)


async def _request(method: str, url: str, path: str, body: dict[str, Any] | None = None) -> Reply:
    with current_trust().unverified().applied():
        client = JsonClient(http_of_relay(url), total_s=FETCH_S_MAX, terse=True)
    send = partial(client.request, method, body=body, answer_bytes_max=RESPONSE_BYTES_MAX)
    try:
        if prefix := urlsplit(url).path.rstrip("/"):  # a reverse proxy may serve the relay there
            with suppress(RegistryUnavailable):
                if (reply := await send(prefix + path)).status == HTTPStatus.OK:
                    return reply
        return await send(path)
    finally:
        await client.close()
