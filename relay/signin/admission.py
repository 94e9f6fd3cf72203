"""Which twins the operator admits: all, those on a list, or those with a ticket.

A ticket is a text that the operator hands out. The relay keeps only its SHA-256, so a stolen file opens nothing. That
is enough because tickets are random (`openssl rand -hex 32`), unlike passwords.
"""

import hashlib
import hmac
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from relay.routing_rules import Refusal
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.setting_values import first_field, plain
from rmb_peer.runtime.text_file import NotText, TooLarge, read_text_file

Mode = Literal["open", "list", "ticket"]
MODES: tuple[Mode, ...] = ("open", "list", "ticket")

FILE_BYTES_MAX = 16 * 1024 * 1024
"""Of a file of twins or tickets: about a million twins."""

TICKETS_MAX = 10_000
"""All are compared at every sign-in, which takes some milliseconds."""

TICKET_CHARS_MAX = 512
"""Longest ticket."""

RETRY_S = 60
"""When a twin that is not admitted may ask again: an operator has to act first."""

_HASH_CHARS = 64


class AdmissionFileBad(LocalError):
    """A file of twins or tickets cannot be used; the text says which line."""


@dataclass(frozen=True, slots=True)
class Admitted:
    """Why a twin was admitted.

    Attributes:
        ticket: the hash of the ticket; `None` when none was needed.
        invited: whether the ticket is an invitation in the store, and not in the file, see `invitations`.
    """

    ticket: bytes | None = None
    invited: bool = False


@dataclass(frozen=True, slots=True)
class Admission:
    """The operator's rule, as last read from flags and files.

    Attributes:
        mode: which rule.
        twins: on the list; with tickets, twins that need none.
        tickets: SHA-256 of each.
    """

    mode: Mode = "open"
    twins: frozenset[int] = frozenset()
    tickets: tuple[bytes, ...] = ()
    _ticket_set: frozenset[bytes] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_ticket_set", frozenset(self.tickets))  # asked for each envelope that has to wait

    def admit(self, twin: int | None, ticket: str | None) -> Admitted | Refusal:
        """Decide on a twin that has signed in.

        Args:
            twin: its id; `None` for somebody who has none.
            ticket: the one that it presented.

        Returns:
            why it is admitted, or why not.
        """
        if self.mode == "open" or twin in self.twins:
            return Admitted()
        who = "a new twin" if twin is None else f"twin {twin}"
        if self.mode == "list":
            return not_admitted(f"{who} is not on the list of this relay: ask its operator to be added")
        if ticket is None:
            return not_admitted(
                f"{who} needs a ticket for this relay: ask its operator for one and give it to the gateway with "
                "--relay-ticket-file"
            )
        digest = hash_of(ticket)
        known = [hmac.compare_digest(digest, other) for other in self.tickets]  # all of them: no early end to measure
        if any(known):
            return Admitted(digest)
        return not_admitted("this ticket is not known to the relay: ask its operator for another")

    def still(self, twin: int, admitted: Admitted) -> bool:
        """Whether a twin that was admitted earlier would be admitted now."""
        if self.mode == "open" or twin in self.twins:
            return True
        return self.mode == "ticket" and (admitted.invited or admitted.ticket in self._ticket_set)


class AdmissionRule:
    """The rule that is in force, and the twins that the operator has suspended.

    Who may not sign in has no use for an id, a record or a mailbox here, so it gets none. With tickets that goes by
    the one that a twin has shown last.

    Attributes:
        now: what the flags and files say.
        suspended: ids of twins that are shut out whatever these say.
        covers_all: false when the rule is about signing in alone (`--admission-scope sign-in`).
        holders: the ticket that each twin has shown last, see `membership`.
    """

    def __init__(self, now: Admission | None = None, *, covers_all: bool = True, gives_ids: bool = False) -> None:
        """Start with nobody suspended.

        Where this relay `gives_ids`, a twin that never showed a ticket has its id from the operator, or from before
        tickets were asked for, and keeps its place.
        """
        self._gives_ids = gives_ids
        self.holders: dict[int, Admitted] = {}
        self.now = now or Admission()
        self.suspended: frozenset[int] = frozenset()
        self.covers_all = covers_all

    def admit(self, twin: int | None, ticket: str | None) -> Admitted | Refusal:
        """Decide on a twin that has signed in; see `Admission.admit`."""
        if twin in self.suspended:
            return not_admitted(f"twin {twin} is suspended at this relay: ask its operator")
        return self.now.admit(twin, ticket)

    def still(self, twin: int, admitted: Admitted) -> bool:
        """Whether a twin that was admitted earlier would be admitted now."""
        return twin not in self.suspended and self.now.still(twin, admitted)

    def takes_ticket(self, twin: int | None) -> bool:
        """Whether a ticket can let a twin in."""
        return self.now.mode == "ticket" and twin not in self.suspended

    @property
    def closed(self) -> bool:
        """Whether new twins need a ticket, or have to be entered by the operator."""
        return self.covers_all and self.now.mode != "open"

    def has_place(self, twin: int) -> bool:
        """Whether a twin may have a record and a mailbox here."""
        if twin in self.suspended:
            return False
        if not self.closed or twin in self.now.twins:
            return True
        if (admitted := self.holders.get(twin)) is not None:
            return self.now.still(twin, admitted)
        return self._gives_ids and self.now.mode == "ticket"


def hash_of(ticket: str) -> bytes:
    """What the ticket file holds for a ticket."""
    return hashlib.sha256(ticket.encode("utf-8", "surrogateescape")).digest()  # as headers are decoded


def not_admitted(text: str) -> Refusal:
    """The refusal of a twin that the operator does not admit."""
    return Refusal("not_admitted", text, 403, retry_after_ms=RETRY_S * 1000)


def read_admission(mode: Mode, twins: frozenset[int], twins_file: Path | None, ticket_file: Path | None) -> Admission:
    """Read the files and put the rule together.

    Raises:
        AdmissionFileBad: a file cannot be read, or a line of it makes no sense.
    """
    listed = _read_twins(twins_file) if twins_file else frozenset()
    return Admission(mode, twins | listed, _read_tickets(ticket_file) if ticket_file else ())


def parse_twin(text: str) -> int:
    """A twin id.

    Raises:
        ValueError: it is none.
    """
    if not (text.isascii() and text.isdigit()) or len(text) > 10 or not 0 < int(text) <= TWIN_ID_MAX:
        raise ValueError(f"{text[:40]!r} is no twin id")
    return int(text)


def _read_twins(path: Path) -> frozenset[int]:
    twins = set()
    for number, line in _lines(path):
        twin, rest = first_field(line)
        try:
            if re.match(r"\S+[,;]", line) and rest[:1].isdigit():  # more twins, or something about this one?
                raise ValueError(f"{line[:40]!r} has several numbers")
            twins.add(parse_twin(twin))
        except ValueError as error:
            raise AdmissionFileBad(f"{path}, line {number}: {error}: expected one per line") from None
    return frozenset(twins)


def _read_tickets(path: Path) -> tuple[bytes, ...]:
    tickets = []
    for number, line in _lines(path):
        digest, _ = first_field(line)
        try:
            tickets.append(bytes.fromhex(digest) if len(digest) == _HASH_CHARS else b"")
        except ValueError:
            tickets.append(b"")
        if not tickets[-1]:  # the line is not shown: it may be the ticket itself
            raise AdmissionFileBad(
                f"{path}, line {number} does not begin with the SHA-256 of a ticket (64 hex digits): make it with "
                "`printf %s TICKET | sha256sum`"
            )
    if len(tickets) > TICKETS_MAX:
        raise AdmissionFileBad(f"{path} has {len(tickets)} tickets: at most {TICKETS_MAX} are possible")
    return tuple(dict.fromkeys(tickets))


def _lines(path: Path) -> list[tuple[int, str]]:
    """Number and content of each line that is not empty; `#` begins a comment."""
    try:
        text = read_text_file(path, FILE_BYTES_MAX)
    except OSError as error:
        raise AdmissionFileBad(f"cannot read {path}: {error.strerror}") from None
    except (NotText, TooLarge) as error:
        raise AdmissionFileBad(f"{path} {error}") from None
    lines = ((number, plain(line.partition("#")[0])) for number, line in enumerate(text.splitlines(), 1))
    return [(number, line) for number, line in lines if line]
