"""The terms of a network's invitation, and how they are encrypted in its entry (spec directory 7). No I/O."""

from contextlib import suppress
from typing import Any, NamedTuple

import orjson

from relay.directory.sealing import decrypt, encrypt

SITE = "site"
RELAY = "relay"
PARTNER = "partner"

KNOWN_LIMITS = frozenset({"uses", "names"})
"""The values in `Terms.needs` that this release enforces."""

_PURPOSE = b"rmb-invitations-1"


class Terms(NamedTuple):
    """What an invitation allows. The other attributes are those of `InvitationRecord`.

    Attributes:
        digest: the hash of its ticket, in hex. Each kind has its own hash function.
        kind: `SITE`, `RELAY` or `PARTNER`.
        is_private: as in `Partner`.
        salt: what was hashed with the ticket of a migrated invitation for a relay or partner.
        was_used: whether someone used it before it was moved into the directory.
        needs: the further limits that it has. A relay that does not know one of them admits nobody with it.
        epoch: the epoch in which it was moved into the directory, which its entry's version does not show.
        moved_by: the key of the relay that moved it there, in hex; empty if unknown.
    """

    digest: str
    kind: str
    name: str
    made_at_s: int
    until_s: int | None
    once: bool = True
    site: str | None = None
    groups: tuple[str, ...] = ()
    is_private: bool = False
    salt: str = ""
    was_used: bool = False
    needs: tuple[str, ...] = ()
    epoch: int = 0
    uses: int | None = None
    names: str | None = None
    moved_by: str = ""

    @property
    def sites_max(self) -> int | None:
        """The number of sites that can join with it; `None` for any."""
        return 1 if self.once else self.uses

    def is_over(self, now_s: float) -> bool:
        """Return whether the invitation has expired."""
        return self.until_s is not None and self.until_s <= now_s

    def is_open(self, joined: int, now_s: float) -> bool:
        """Return whether the invitation admits anyone after `joined` sites have joined with it."""
        return not (self.is_over(now_s) or (self.sites_max and joined + self.was_used >= self.sites_max))


def seal(terms: Terms, seed: bytes) -> str:
    """Encrypt terms for the holders of the network's secret key."""
    return encrypt(orjson.dumps(terms._asdict()), _PURPOSE, seed)


def unseal(sealed: str, seed: bytes) -> Terms | None:
    """Decrypt terms; return `None` for an invitation that has ended or is malformed."""
    with suppress(TypeError, KeyError):
        optional = {"epoch": 0, "uses": None, "names": None, "moved_by": ""}
        fields: Any = optional | decrypt(sealed, _PURPOSE, seed)
        match terms := Terms(*(fields[name] for name in Terms._fields)):
            case Terms(
                str(), str(), str(), int(), int() | None, salt=str(), epoch=int(), uses=int() | None, names=str() | None
            ):
                return terms._replace(groups=tuple(terms.groups), needs=tuple(terms.needs))
    return None
