"""The extract: the part of a directory that a partner may see (spec directory 6). No I/O."""

import json
from dataclasses import dataclass, field
from typing import Any

from rmb_peer.protocol.directory.entry import Entry, Version
from rmb_peer.protocol.directory.facts import Relay, Retirement, fact_of
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys import NetworkKeys, OtherRecoveryKey
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.directory.partner_facts import PARTNER_RELAYS_MAX, Export, Partner
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.urls import REGISTRY_PATH

PARTNERS_PATH = f"{REGISTRY_PATH}/network/partners"

SITES_PER_PAGE = 200

PAGE_BYTES_MAX = 256 * 1024
"""Maximum size of a page of an extract, and of a request to become a partner."""

CURSOR_CHARS_MAX = 512

WAIT_S = 20
"""Seconds for which a relay holds a request for an extract that has not changed."""

REVISION = 2
"""Stated on each page: this relay asks each of a partner's relays in turn, knows slots, and follows new keys."""

_PROOF_CHARS_MAX = 1500  # about 800 are normal; a padded entry would not fit into an own one
_ENTRIES_MAX = 1 + 2 * PARTNER_RELAYS_MAX + SITES_PER_PAGE

_OTHER_RECOVERY_KEY = (
    "the partner has pinned or states another recovery key, so a network key may have leaked. Call its operator. "
    "To reset the pin, both run `rmb-relay partner end` and begin again"
)


@dataclass(slots=True)
class Extract:
    """A page of a partner's extract. The entries are verified, and each fact has its entry's version; records are not.

    Attributes:
        about_us: what the partner states about this network.
        exports: by twin id.
        repeated: the further exports of sites that have several places.
        keys: the keys that have verified it, which may be later than the known ones.
        proof: as in `PartnerKeys`.
    """

    about_us: tuple[Version, Partner] | None = None
    relays: list[tuple[Version, Relay]] = field(default_factory=list)
    retired: list[tuple[Version, bytes]] = field(default_factory=list)
    exports: dict[int, tuple[Version, Export]] = field(default_factory=dict)
    records: dict[int, SignedTwin] = field(default_factory=dict)
    repeated: list[tuple[Version, Export]] = field(default_factory=list)
    keys: NetworkKeys | None = None
    proof: str | None = None


def relay_entries(directory: Directory) -> list[Entry]:
    """Return the entries of a network's keys, relays and latest retirements, as many as a partner accepts."""
    relays = filter(None, (directory.get(relay.place) for _, relay in sorted(directory.relays.items())))
    retired = filter(None, (directory.get(Retirement(key).place) for key in directory.retired))
    latest = sorted(retired, key=lambda one: one.version, reverse=True)[:PARTNER_RELAYS_MAX]
    entries = filter(None, (directory.get(KEYS_PLACE), *list(relays)[:PARTNER_RELAYS_MAX], *latest))
    return list(entries)[: 2 * PARTNER_RELAYS_MAX]


def head_entries(directory: Directory, partner: Partner) -> list[Entry]:
    """Return the entries that begin each page for a partner. A former partner gets only the end and the keys."""
    entry = directory.get(partner.place)
    assert entry is not None
    return [entry, *(relay_entries(directory) if partner.is_active else filter(None, [directory.get(KEYS_PLACE)]))]


def read_entries(body: Any) -> list[Entry]:
    """Return the unverified entries that a partner has sent, or raise `BadRequest`."""
    if not isinstance(body, dict) or not isinstance(entries := body.get("entries"), list):
        raise BadRequest("expected an object with the list `entries`")
    if len(entries) > _ENTRIES_MAX:
        raise BadRequest(f"a page may have {_ENTRIES_MAX} entries")
    return list(map(Entry.from_json, entries))


def read_extract(body: Any, partner: NetworkKeys, own: bytes) -> Extract:
    """Parse and verify what the network `partner` has sent to the network `own`. Other kinds of facts are ignored.

    Raises:
        BadRequest: it is malformed or too long.
        InvalidSignature: the partner's present signing key has not signed an entry.
    """
    keys = partner.after(entries := read_entries(body))
    if not isinstance(twins := body.get("twins", []), list) or len(twins) > SITES_PER_PAGE:
        raise BadRequest(f"a page may have a list of {SITES_PER_PAGE} records")
    extract = Extract(records={record.twin.id: record for record in map(SignedTwin.from_json, twins)}, keys=keys)
    verified = Directory()
    for entry in sorted(entries, key=lambda one: one.place != KEYS_PLACE):  # its error explains the others
        try:
            keys.verify(entry)
        except OtherRecoveryKey:
            raise OtherRecoveryKey(_OTHER_RECOVERY_KEY) from None
        verified.merge(entry)
    if (stated := verified.get(KEYS_PLACE)) and len(proof := json.dumps(stated.to_json())) <= _PROOF_CHARS_MAX:
        extract.proof = proof
    for entry in verified.entries(COMMON):
        match fact_of(entry):
            case Partner() as fact if fact.key == own:
                extract.about_us = entry.version, fact
            case Relay() as fact if fact.key not in verified.retired:
                extract.relays.append((entry.version, fact))
            case Retirement(key):
                extract.retired.append((entry.version, key))
            case Export() as fact if fact.partner == own:
                first = extract.exports.setdefault(fact.twin_id, (entry.version, fact))[1]
                if first != fact and first.account == fact.account:
                    extract.repeated.append((entry.version, fact))
    return extract
