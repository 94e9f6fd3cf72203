"""`rmb-relay --join`: enters a network with an invitation, once."""

import logging
from contextlib import aclosing, suppress
from functools import partial
from http import HTTPStatus
from typing import Any

from nacl.exceptions import CryptoError

from relay.directory.application import Application
from relay.directory.identity import NetworkIdentity, keep_network, read_network
from relay.directory.reset import reset_directory
from relay.directory.store import DirectoryStore
from relay.federation.address_policy import is_at_home
from relay.federation.identity import RelayIdentity
from relay.network.peers.client import PeerClient, RelaySigner
from relay.start_failed import StartFailed
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Relay
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.invitation import Invitation, read_invitation
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.http import Reply
from rmb_peer.registry.network.referrals import successors
from rmb_peer.registry.network.relay_entries import send_invited
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.logs import event, get_logger

_RESPONSE_BYTES_MAX = 1024 * 1024
_LOG = get_logger("relay.network")


async def join_network(redis: Store, text: str, identity: RelayIdentity, running: Relay, *, has_domain: bool) -> None:
    """Join the network of an invitation as the relay `running`, unless it is in it already with this key.

    Raises:
        StartFailed: the relay cannot join.
    """
    try:
        await _join(redis, read_invitation(text), identity, running, has_domain)
    except (BadRequest, InvalidSignature, RegistryRefused, RegistryUnavailable) as error:
        raise StartFailed(f"--join: {without_wire_prefix(str(error))}") from None


async def _join(redis: Any, invitation: Invitation, identity: RelayIdentity, running: Relay, has_domain: bool) -> None:
    if invitation.relay_ticket is None or (invited := invitation.keys) is None:
        raise BadRequest("this invitation is for a site: create one for a relay with `rmb-relay invite --relay`")
    key = invited.network
    if (network := await read_network(redis)) is not None:
        if network.key != key:
            raise BadRequest(f"this relay is in another network, {network.name}: omit --join, or use a new --data")
        known = Directory(await DirectoryStore(redis).get([running.place, PRIMARY_PLACE]))
        if known.primary is None or known.get(running.place) or known.is_primary(running.key):
            return
    elif twins := await answer_of(redis.hlen(keys.REGISTRY_RECORDS)):
        raise BadRequest(
            f"this relay hosts a registry of its own, with {twins} twins: use a new --data or --redis, and invite "
            "those sites to the network"
        )
    if any(identity.public_key == one.relay_key for one in invitation.choices()):
        raise BadRequest("this relay has the key of the relay that invited it: give it another --key-file")
    if not (has_domain or is_at_home("", [relay_of_url(invitation.relay)])):
        raise BadRequest("give --domain HOST:PORT, the address at which sites and the other relays reach this relay")
    body = Application.make(key, running, "", RelaySigner(identity).sign).to_json()
    body["relay_ticket"] = invitation.relay_ticket
    name, fields = await _apply(invitation, identity, body)
    entries = list(map(Entry.from_json, values if isinstance(values := fields.get("entries"), list) else ()))
    trusted = invited.after(entries)
    for entry in entries:
        trusted.verify(entry)
    if network is not None and network.keys.signing != trusted.signing:
        raise BadRequest("this relay's data has another signing key than the network: use a new --data")
    part = Directory(entries)
    if part.primary is None or (listed := part.relays.get(running.key)) is None:
        raise BadRequest(f"the directory from {name} does not list this relay")
    seed = _unseal(identity, fields.get("sealed_key"), trusted.signing) if listed.has_key else None
    joined = NetworkIdentity(part.primary.network, key, seed, trusted)
    if trusted.generation:
        await reset_directory(redis, joined, entries)
    await DirectoryStore(redis).receive(entries)
    event(_LOG, logging.INFO, "joined a network", network=part.primary.network, has_key=listed.has_key)
    await keep_network(redis, joined)


async def _apply(invitation: Invitation, identity: RelayIdentity, body: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Send the application to the invitation's relays in turn; return the primary's name and its response."""

    async def send(inviter: Relay, pin: str | None) -> Reply:
        async with aclosing(PeerClient(inviter._replace(tls_pin=pin), identity)) as peer:
            return await peer.request("POST", "/network/relays", body=body, answer_bytes_max=_RESPONSE_BYTES_MAX)

    reasons = []
    choices = invitation.choices()
    for one in choices:  # a referral extends the list
        inviter = Relay(one.relay_key, one.relay)
        try:
            reply = await send_invited(one, partial(send, inviter))
        except RegistryUnavailable as error:
            reasons.append(error.detail)
            continue
        if reply.status == HTTPStatus.OK and isinstance(reply.body, dict):
            return inviter.name, reply.body
        if referred := [other for other in await successors(one, choices) if other.relay_key != identity.public_key]:
            choices += referred
            continue
        reasons.append(f"{inviter.name} answered {reply.status}: {reply.error or 'it is no relay of a network'}")
        if reply.status == HTTPStatus.FORBIDDEN:
            break
    raise BadRequest("; ".join(reasons))


def _unseal(identity: RelayIdentity, sealed: Any, signing: bytes) -> bytes:
    with suppress(CryptoError, ValueError, TypeError):
        if Ed25519Signer(seed := identity.unseal(bytes.fromhex(sealed))).account == signing:
            return seed
    raise BadRequest("the response lacks the network's key: try again")
