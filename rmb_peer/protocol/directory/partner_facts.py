"""What a directory states about partner networks (spec directory 6).

All of it is signed by the own network's key. The primary verifies a partner's entries and restates what it accepts, so
no site trusts a partner's key, and a partner cannot choose a place in this directory.
"""

from typing import Any, NamedTuple

from rmb_peer.protocol.directory.entry import Place
from rmb_peer.protocol.directory.fields import COMMON, read_hash, read_id, read_key
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.tls_pins import is_pin

PARTNERS_MAX = 200

SHARED_MAX = 1000
"""Maximum number of sites that two networks share in each direction at a time.

No entry is ever deleted. So only the first so many sites get a place of their own, and later ones take turns in as many
*slots*: the entry that gives a slot to a site also withdraws the site that had it.
"""

FORMER_NAMES_MAX = 4

PARTNER_RELAYS_MAX = 32
"""Maximum number of a partner's present relays."""

PARTNER_RELAYS_KEPT_MAX = 512
"""Maximum number of a partner's relays, including retired ones."""

VOID = (0, 0)
"""The `stated` of a fact that rests on a replaced signing key. Any entry of the present key overrides it."""


class Partner(NamedTuple):
    """Another network, with which this one has or had a partnership.

    Attributes:
        key: its public key.
        name: its name here, as in `warehouse@acme`.
        invitation: the hash of the invitation that began the partnership, in hex. Both sides have the same, so the end
            of an earlier partnership cannot be replayed.
        is_private: whether its relays may have private addresses, because the operator has accepted one.
        may_resume: whether only its signing key has ended the partnership, which its recovery key can undo.
        resume_until_s: the Unix time at which that chance ends. Its recovery key stays pinned.
    """

    key: bytes
    name: str
    invitation: str
    is_active: bool = True
    is_private: bool = False
    may_resume: bool = False
    resume_until_s: int = 0

    def is_dormant(self, now_s: float) -> bool:
        """Return whether the partnership has ended, and the partner can still undo that."""
        return self.may_resume and now_s < self.resume_until_s

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, f"partner/{self.key.hex()}")


class PartnerKeys(NamedTuple):
    """A partner's `NetworkKeys`. They have their own place.

    Attributes:
        proof: the partner's own `keys` entry as JSON, with which a site verifies a replacement.
    """

    partner: bytes
    recovery: bytes | None
    generation: int
    replacement: bytes | None
    proof: str | None = None

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, f"partner-keys/{self.partner.hex()}")


class PartnerRelay(NamedTuple):
    """A relay of a partner.

    Attributes:
        stated: the version of the partner's entry that this fact restates. An earlier one is ignored.
    """

    partner: bytes
    key: bytes
    url: str
    tls_pin: str | None
    stated: tuple[int, int]
    is_retired: bool = False

    @property
    def name(self) -> str:
        """The relay's name: `host` or `host:port`."""
        return relay_of_url(self.url)

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, f"partner-relay/{self.partner.hex()}/{self.key.hex()}")


class Share(NamedTuple):
    """The operator shares, or no longer shares, a site (its twin id) or a group (its name) with a partner."""

    partner: bytes
    what: int | str
    is_shared: bool = True

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        return Place(COMMON, f"share/{self.partner.hex()}/{self.what}")


class Export(NamedTuple):
    """An own site that a `Share` covers, or no longer covers. The partner gets these entries.

    Attributes:
        account: as in the site's `Site`.
        is_suspended: whether only its suspension keeps it from being shared. Durable messages for it then wait.
        slot: see `SHARED_MAX`; `None` if the site has a place of its own.
        former: the latest earlier names under which it was shared, unless another site has had them since. `None` if
            the entry does not state them.
    """

    partner: bytes
    twin_id: int
    account: bytes
    name: str | None
    is_shared: bool = True
    is_suspended: bool = False
    slot: int | None = None
    former: tuple[str, ...] | None = None

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        last = self.twin_id if self.slot is None else f"slot/{self.slot}"
        return Place(COMMON, f"export/{self.partner.hex()}/{last}")


class Guest(NamedTuple):
    """A partner's site that is or was shared with this network. It binds the id to that partner and account.

    Attributes:
        name: its name at the partner, without `@`.
        stated: as in `PartnerRelay`.
        record: the version of its twin record. A site that has cached an earlier one looks it up again.
        is_suspended, slot: as in `Export`.
        former: as in `Export`. If that has none, they follow from the renames that the primary has seen.
    """

    partner: bytes
    twin_id: int
    account: bytes
    name: str | None
    stated: tuple[int, int]
    record: int = 0
    is_shared: bool = True
    is_suspended: bool = False
    former: tuple[str, ...] | None = None
    slot: int | None = None

    @property
    def place(self) -> Place:
        """The place of this fact's entry."""
        if self.slot is None:
            return guest_place(self.twin_id)
        return Place(COMMON, f"guest/{self.partner.hex()}/slot/{self.slot}")


def former_after(site: Export | Guest, name: str | None) -> tuple[str, ...] | None:
    """Return a site's former names once it has the name `name`."""
    if name == site.name:
        return site.former
    return tuple(one for one in (*(site.former or ()), site.name) if one and one != name)[-FORMER_NAMES_MAX:]


def guest_place(twin_id: int) -> Place:
    """Return the place of a twin's `Guest`, unless that is in a slot."""
    return Place(COMMON, f"guest/{twin_id}")


PartnerFact = Partner | PartnerKeys | PartnerRelay | Share | Export | Guest


def parse_partner_fact(value: Any) -> PartnerFact | None:
    """Parse the value of an entry; `None` if it is none of these facts.

    Raises:
        ValueError, TypeError, BadRequest: a field is invalid.
    """
    match value:
        case {"type": "partner", "key": key, "name": name, "invitation": str(used), "is_active": bool(is_active)}:
            is_private = value.get("is_private") is True
            may_resume = value.get("may_resume") is True
            if isinstance(until_s := value.get("resume_until_s", 0), int) and 0 <= until_s < 2**53:
                state = is_active, is_private, may_resume, until_s
                return Partner(read_key(key), check_site_name(name), read_hash(used), *state)
        case {"type": "partnerkeys", "partner": partner, "recovery": recovery, "generation": int(generation)}:
            replacement = read_key(value.get("replacement")) if generation else None
            recovery = None if recovery is None else read_key(recovery)
            proof = value["proof"] if isinstance(value.get("proof"), str) else None
            return PartnerKeys(read_key(partner), recovery, generation, replacement, proof)
        case {"type": "partnerrelay", "partner": partner, "key": key, "url": str(url), "tls_pin": pin}:
            relay_of_url(url)
            if pin is None or is_pin(pin):
                is_retired = value.get("is_retired") is True
                return PartnerRelay(read_key(partner), read_key(key), url, pin, _stated(value), is_retired)
        case {"type": "share", "partner": partner, "what": what, "is_shared": bool(is_shared)}:
            shared = check_site_name(what) if isinstance(what, str) else read_id(what)
            return Share(read_key(partner), shared, is_shared)
        case {"type": "export", "is_shared": bool(is_shared)}:
            return Export(*_site(value), is_shared, value.get("is_suspended") is True, _slot(value), _former(value))
        case {"type": "guest", "record": int(record), "is_shared": bool(is_shared)}:
            return Guest(
                *_site(value),
                _stated(value),
                record,
                is_shared,
                value.get("is_suspended") is True,
                _former(value),
                _slot(value),
            )
    return None


def _site(value: dict[str, Any]) -> tuple[bytes, int, bytes, str | None]:
    name = None if value.get("name") is None else check_site_name(value["name"])
    return read_key(value.get("partner")), read_id(value.get("twin_id")), read_key(value.get("account")), name


def _former(value: dict[str, Any]) -> tuple[str, ...] | None:
    return None if (names := value.get("former")) is None else tuple(map(check_site_name, names))[-FORMER_NAMES_MAX:]


def _slot(value: dict[str, Any]) -> int | None:
    if (slot := value.get("slot")) is None or (type(slot) is int and 0 <= slot < SHARED_MAX):
        return slot
    raise ValueError("not a slot")


def _stated(value: dict[str, Any]) -> tuple[int, int]:
    match value.get("stated"):
        case [int(epoch), int(sequence)]:
            return epoch, sequence
    raise ValueError("not a version")
