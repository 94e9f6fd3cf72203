"""What the entries of a directory state (spec directory 2).

Facts that change separately have separate places, so that one change never repeats, and thereby restores, another.
No fact ends a `Removal` or a `Retirement`: once a copy has one, it is final there.
"""

import json
from contextlib import suppress
from typing import Any, NamedTuple

from rmb_peer.protocol.directory.entry import Entry, Place, Version
from rmb_peer.protocol.directory.fields import COMMON, read_hash, read_id, read_key
from rmb_peer.protocol.directory.keys_fact import Keys, parse_keys
from rmb_peer.protocol.directory.partner_facts import PartnerFact, parse_partner_fact
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay, plain_relay_url, relay_of_url
from rmb_peer.protocol.signatures import ACCOUNT_BYTES, Ed25519Signer
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.tls_pins import is_pin

SITES = "sites"
"""The channel of all sites. Only relays follow it; a gateway looks sites up one by one."""

INVITATIONS = "invitations"
"""The channel of invitations. Only relays that hold the network key can decrypt its entries."""

NEW_ID_MIN = 2**24
NEW_ID_MAX = 2**31 - 1
"""The range of the random ids of new sites. Two networks thus hardly ever use the same id."""


def group_channel(group: str) -> str:
    """Return the channel with the members of a group."""
    return f"@{group}"


class Primary(NamedTuple):
    """The network's name, and the relay that writes its directory.

    Attributes:
        relay: that relay's public key, or `EVERY_RELAY`.
        after: the latest sequence number that it had when it was promoted.
        invitations_from: the earliest epoch whose invitations are valid; 0 means that of this entry.
    """

    network: str
    relay: bytes
    after: int = 0
    invitations_from: int = 0

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return PRIMARY_PLACE


PRIMARY_PLACE = Place(COMMON, "primary")

EVERY_RELAY = bytes(ACCOUNT_BYTES)
"""The `Primary.relay` of a network whose relays share a px log, so that each of them may write."""


class Defaults(NamedTuple):
    """The entry `defaults` in directories of up to 0.10.0: their `--safe-defaults`. Only `history` shows it."""

    is_safe: bool

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, "defaults")


class Relay(NamedTuple):
    """A relay of the network.

    Attributes:
        key: its public key, with which it authenticates to the other relays.
        url: its WebSocket URL.
        tls_pin: the pin of its TLS key; `None` if a certificate authority vouches for it.
        aliases: its other and former names, which twin records may still list.
        has_key: whether it holds the network key, and so can be promoted.
    """

    key: bytes
    url: str
    tls_pin: str | None = None
    aliases: tuple[str, ...] = ()
    has_key: bool = False

    @property
    def name(self) -> str:
        """The relay's name in twin records: `host` or `host:port`."""
        return relay_of_url(self.url)

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, f"relay/{self.key.hex()}")


class Retirement(NamedTuple):
    """The relay with this key has been removed. Until the Unix time `sends_until`, it may hand on its messages."""

    key: bytes
    sends_until: int = 0

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, f"retired/{self.key.hex()}")


class Site(NamedTuple):
    """A site of the network.

    Attributes:
        account: the account with which it joined. Its record must descend from that account.
        invitation: the hash of the invitation with which it joined, in hex, or empty.
    """

    twin_id: int
    account: bytes
    name: str | None = None
    invitation: str = ""

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return site_place(self.twin_id)


def site_place(twin_id: int) -> Place:
    """Return the place of a twin's `Site`."""
    return Place(SITES, str(twin_id))


class Naming(NamedTuple):
    """A name has changed its holder. Gateways learn that from this fact, since they do not follow `SITES`.

    Attributes:
        twin_id: the site that has the name now; `None` if it is free.
    """

    name: str
    twin_id: int | None = None

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, f"name/{self.name}")


class Membership(NamedTuple):
    """A site is, or is no longer, in a group."""

    twin_id: int
    group: str
    is_member: bool = True

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(group_channel(self.group), str(self.twin_id))


class Suspension(NamedTuple):
    """A site is, or is no longer, suspended."""

    twin_id: int
    is_suspended: bool = True

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, f"suspended/{self.twin_id}")


class Removal(NamedTuple):
    """A site has been removed. It repeats what must stay barred in a copy that never had the `Site`.

    Attributes:
        keys: the keys that cannot join again, the current account first.
        invitation: as in `Site`.
    """

    twin_id: int
    keys: tuple[bytes, ...]
    invitation: str = ""

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return removal_place(self.twin_id)


def removal_place(twin_id: int) -> Place:
    """Return the place of a twin's `Removal`."""
    return Place(COMMON, f"removed/{twin_id}")


class Slot(NamedTuple):
    """A place for one invitation at a time. `sealed` has its encrypted terms, and is empty once it has ended."""

    name: str
    sealed: str

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(INVITATIONS, self.name)


_SiteFact = Site | Naming | Membership | Suspension | Removal
Fact = Primary | Defaults | Relay | Retirement | _SiteFact | Slot | Keys | PartnerFact


def sign_fact(signer: Ed25519Signer, fact: Fact, version: Version) -> Entry:
    """Return the entry that states `fact`.

    Raises:
        BadRequest: a field of the fact is invalid.
    """
    value = json.dumps(
        {"type": type(fact).__name__.lower(), **fact._asdict()}, separators=(",", ":"), default=bytes.hex
    )
    entry = Entry.make(signer, fact.place, version, value)
    if fact_of(entry) != fact:
        raise BadRequest(f"not a valid entry for the directory: {value[:200]}")
    return entry


def fact_of(entry: Entry) -> Fact | None:
    """Return what an entry states; `None` if this release does not understand it."""
    with suppress(ValueError, TypeError, RecursionError, BadRequest):
        if (fact := _parse(json.loads(entry.value))) is not None and fact.place == entry.place:
            return fact
    return None


def is_final(place: Place) -> bool:
    """Return whether a place is that of a `Removal` or a `Retirement`."""
    return place.channel == COMMON and place.key.startswith(("removed/", "retired/"))


def is_void(entry: Entry) -> bool:
    """Return whether an entry has the place of a `Removal` or a `Retirement`, but does not state it."""
    return is_final(entry.place) and fact_of(entry) is None


def rank(entry: Entry) -> int:
    """Return what counts before the version: 0 if void, 1 for a `Retirement` that lets its relay send, otherwise 2."""
    if is_void(entry):
        return 0
    return 1 if is_final(entry.place) and isinstance(fact := fact_of(entry), Retirement) and fact.sends_until else 2


def wins(entry: Entry, other: Entry | None) -> bool:
    """Return whether `entry` takes the place of `other`. This is a total order, so all copies decide alike."""
    if other is not None and rank(entry) != rank(other):
        return rank(entry) > rank(other)
    return entry.replaces(other)


def labels_of(fact: Fact | None) -> list[str]:
    """Return the terms under which a relay finds a fact, apart from its place."""
    match fact:
        case Site(_, account, name, invitation):
            return [f"account:{account.hex()}", *_label("name", name), *_label("invitation", invitation)]
        case Membership(twin_id):
            return [f"groups:{twin_id}"]
        case Removal(_, keys, invitation):
            return [*(f"barred:{key.hex()}" for key in keys), *_label("invitation", invitation)]
    return []


def _label(kind: str, value: str | None) -> list[str]:
    return [f"{kind}:{value}"] if value else []


def _parse(value: Any) -> Fact | None:
    match value:
        case {"type": "primary", "network": network, "relay": relay, "after": int(after)}:
            epoch = value.get("invitations_from")
            return Primary(check_site_name(network), read_key(relay), after, epoch if type(epoch) is int else 0)
        case {"type": "defaults", "is_safe": bool(is_safe)}:
            return Defaults(is_safe)
        case {"type": "relay", "key": key, "url": str(url), "tls_pin": pin, "aliases": list(names), "has_key": has}:
            url = plain_relay_url(url)  # a signed URL may have blanks and control characters
            if all(isinstance(name, str) for name in names) and (pin is None or is_pin(pin)):
                return Relay(read_key(key), url, pin, tuple(map(normalize_relay, names)), has is True)
        case {"type": "retirement", "key": key}:
            return Retirement(read_key(key), until if type(until := value.get("sends_until")) is int else 0)
        case {"type": "site", "twin_id": twin, "account": account, "name": name, "invitation": str(used)}:
            return Site(
                read_id(twin), read_key(account), None if name is None else check_site_name(name), read_hash(used)
            )
        case {"type": "naming", "name": name, "twin_id": twin}:
            return Naming(check_site_name(name), None if twin is None else read_id(twin))
        case {"type": "membership", "twin_id": twin, "group": group, "is_member": bool(is_member)}:
            return Membership(read_id(twin), check_site_name(group), is_member)
        case {"type": "suspension", "twin_id": twin, "is_suspended": bool(is_suspended)}:
            return Suspension(read_id(twin), is_suspended)
        case {"type": "removal", "twin_id": twin, "keys": list(keys), "invitation": str(used)} if keys:
            return Removal(read_id(twin), tuple(map(read_key, keys)), read_hash(used))
        case {"type": "slot", "name": str(name), "sealed": str(sealed)}:
            return Slot(name, sealed)
    return parse_keys(value) or parse_partner_fact(value)
