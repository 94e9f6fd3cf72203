"""How a partnership begins and ends, at either side. No I/O."""

from typing import Any, NamedTuple

from relay.directory.identity import NetworkIdentity
from relay.network.partners.exports import withdrawals
from relay.network.partners.extract import Extract, read_entries, read_extract, relay_entries
from relay.network.partners.invitations import ASK_AGAIN
from relay.network.partners.new_keys import key_change
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.directory.entry import NETWORK_KEY_BYTES
from rmb_peer.protocol.directory.facts import Fact
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.partner_facts import PARTNERS_MAX, Guest, Partner
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import SIGNATURE_BYTES, Ed25519Signer, verify
from rmb_peer.protocol.twin_record import hex_field
from rmb_peer.registry.errors import RegistryRefused

RESUME_DAYS = 30
"""Days for which a partner's new signing key can undo an ending."""


class Proposal(NamedTuple):
    """A network's request to become a partner, signed with its signing key."""

    keys: NetworkKeys
    ticket: str


def propose(signer: Ed25519Signer, directory: Directory, inviter: bytes, ticket: str, key: bytes) -> dict[str, Any]:
    """Return the body with which the network `key` accepts an invitation."""
    signature = signer.sign(_text(inviter, key, ticket))
    fields = {"key": key.hex(), "partner_ticket": ticket, "signature": signature.hex()}
    return fields | {"entries": [entry.to_json() for entry in relay_entries(directory)]}


def pinned_keys(directory: Directory, offered: NetworkKeys) -> NetworkKeys:
    """Return the keys for a new partnership. Only `rmb-relay partner end` gives up a pinned recovery key."""
    known = directory.partners.known.get(offered.network)
    pinned = directory.partners.keys_of(offered.network)
    holds = known is not None and (known.is_active or known.may_resume) and pinned.recovery is not None
    is_ahead = offered.recovery == pinned.recovery and offered.generation > pinned.generation
    return pinned if holds and not is_ahead else offered


def read_proposal(body: Any, directory: Directory, inviter: bytes) -> Proposal:
    """Verify the result of `propose`, apart from its entries, or raise `BadRequest` or `InvalidSignature`."""
    if not isinstance(body, dict) or not isinstance(ticket := body.get("partner_ticket"), str):
        raise BadRequest("expected a network's `key`, `partner_ticket`, `entries` and `signature`")
    key = hex_field(body, "key", NETWORK_KEY_BYTES)
    keys = pinned_keys(directory, NetworkKeys(key)).after(read_entries(body))
    verify(hex_field(body, "signature", SIGNATURE_BYTES), _text(inviter, key, ticket), keys.signing)
    return Proposal(keys, ticket)


def _text(inviter: bytes, joiner: bytes, ticket: str) -> bytes:
    return delimited("rmb-partner-1", inviter, joiner, ticket)


def read_acceptance(body: Any, partner: Partner, keys: NetworkKeys, own: bytes) -> Extract:
    """Verify the inviter's response, or raise `BadRequest` or `InvalidSignature`."""
    extract = read_extract(body, keys, own)
    if extract.about_us is None or (stated := extract.about_us[1]).invitation != partner.invitation:
        raise BadRequest("the response does not confirm this invitation")
    if not stated.is_active:
        raise BadRequest(f"the other network has ended this partnership: {ASK_AGAIN}")
    return extract


def check_name(directory: Directory, network: NetworkIdentity, name: str, key: bytes | None = None) -> None:
    """Raise `RegistryRefused` unless a partner may get this name. `key` is the partner's, if it is known."""
    partners = directory.partners
    if name == network.name:
        raise RegistryRefused(f"{name} is the name of this network: give the partner another name")
    if (holder := partners.named(name)) is not None and holder.is_active and holder.key != key:
        raise RegistryRefused(f"{name} is a partner already: choose another name, or end that partnership first")
    if sum(one.is_active for one in partners.known.values() if one.key != key) >= PARTNERS_MAX:
        raise RegistryRefused(f"a network can have {PARTNERS_MAX} partners: end a partnership first")


def beginning(directory: Directory, network: NetworkIdentity, partner: Partner, extract: Extract) -> list[Fact]:
    """Return the facts that begin a partnership, in which nothing is shared; none if it has begun.

    Raises:
        RegistryRefused: the name is taken, none of the partner's relays can be used, or this partnership has ended.
    """
    if has_begun(directory, partner):
        return []
    check_name(directory, network, partner.name, partner.key)
    change = key_change(directory, partner, extract)
    if not change.usable:
        raise RegistryRefused("; ".join(change.problems[:3]) or "the other network lists no relay that can be used")
    voided = [one._replace(is_shared=False) if isinstance(one, Guest) else one for one in change.voided]
    ended = {one.place: one for one in (*withdrawals(directory.partners, partner.key), *voided)}
    namesakes = (one for one in directory.partners.known.values() if one.name == partner.name and one.resume_until_s)
    closed = [one._replace(resume_until_s=0) for one in namesakes if one.key != partner.key]  # no command can name them
    return [*ended.values(), *closed, *change.switch, partner]


def resumption(
    directory: Directory, network: NetworkIdentity, partner: Partner, extract: Extract, now_s: float
) -> list[Fact]:
    """Return the fact that undoes an ending, if a later signing key states that the partnership goes on.

    Raises:
        RegistryRefused: another partner has got its name.
    """
    if not (partner.is_dormant(now_s) and extract.keys and extract.about_us):
        return []
    stated = extract.about_us[1]
    is_later = extract.keys.is_later_than(directory.partners.keys_of(partner.key))
    if not (is_later and stated.is_active and stated.invitation == partner.invitation):
        return []
    check_name(directory, network, partner.name, partner.key)
    return [partner._replace(is_active=True, may_resume=False, resume_until_s=0)]


def has_begun(directory: Directory, partner: Partner) -> bool:
    """Return whether the partnership of this invitation exists; raise `RegistryRefused` if it has ended."""
    if (known := directory.partners.known.get(partner.key)) is None or known.invitation != partner.invitation:
        return False
    if not known.is_active:
        raise RegistryRefused(f"the partnership that this invitation began has ended: {ASK_AGAIN}")
    return True


def ending(directory: Directory, partner: Partner, *, resume_until_s: int = 0) -> list[Fact]:
    """Return the facts that end a partnership; none if another one with that network has begun since."""
    if (known := directory.partners.known.get(partner.key)) is None or known.invitation != partner.invitation:
        return []
    ended = known._replace(is_active=False, may_resume=bool(resume_until_s), resume_until_s=resume_until_s)
    if resume_until_s and not known.is_active:
        ended = known  # a repetition gives no more time
    return [*([ended] * (ended != known)), *withdrawals(directory.partners, partner.key, keeps_shares=ended.may_resume)]
