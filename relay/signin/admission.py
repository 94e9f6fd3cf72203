"""Admission rules: the relay accepts all twins, those on an allow list, or those with a ticket.

A ticket is a secret string that the operator distributes. The relay stores only its SHA-256, so a stolen file grants no
access. A plain hash is enough because tickets, unlike passwords, are random (`openssl rand -hex 32`).
"""

import hashlib
import hmac
import re
from collections.abc import Container, Iterable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from relay.routing_rules import Refusal
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import LocalError
from rmb_peer.protocol.ss58 import decode_account, encode_account
from rmb_peer.runtime.configuration.setting_values import first_field, plain
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file

Mode = Literal["open", "list", "ticket"]
MODES: tuple[Mode, ...] = ("open", "list", "ticket")

IdRecovery = Literal["auto", "all", "off"]
"""Which free twin ids a client may take back without proof: those not on the allow list, all, or none."""

FILE_BYTES_MAX = 16 * 1024 * 1024
"""Size limit of an allow-list or ticket file: about a million twins."""

TICKETS_MAX = 10_000
"""Maximum number of tickets. All are compared at every authentication, which takes a few milliseconds."""

TICKET_CHARS_MAX = 512
"""Maximum length of a ticket."""

RETRY_S = 60
"""Retry delay suggested to a twin that is not admitted. It is long because an operator has to act first."""

_HASH_CHARS = 64


class AdmissionFileBad(LocalError):
    """Error for an unreadable or invalid allow-list or ticket file. The message identifies the line."""


@dataclass(frozen=True, slots=True)
class Admitted:
    """The credential with which a twin was admitted.

    Attributes:
        ticket: the hash of the ticket; `None` if none was needed.
        invited: whether the ticket is an invitation in Redis rather than in the ticket file; see `invitations`.
    """

    ticket: bytes | None = None
    invited: bool = False


@dataclass(frozen=True, slots=True)
class Admission:
    """The admission policy, as last read from flags and files.

    Attributes:
        mode: "open", "list" or "ticket".
        twins: the allow list; in ticket mode, the twins that need no ticket.
        tickets: the SHA-256 of each ticket.
        accounts: the twins that the allow list names with their account, as pairs of id and account.
        id_recovery: which other free ids an account may take back.
    """

    mode: Mode = "open"
    twins: frozenset[int] = frozenset()
    tickets: tuple[bytes, ...] = ()
    accounts: frozenset[tuple[int, bytes]] = frozenset()
    id_recovery: IdRecovery = "auto"
    _ticket_set: frozenset[bytes] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_ticket_set", frozenset(self.tickets))  # checked for each queued envelope

    def admit(self, twin: int | None, ticket: str | None) -> Admitted | Refusal:
        """Decide whether to admit an authenticated twin.

        Args:
            twin: its id; `None` for a client that has no id yet.
            ticket: the ticket that it presented.

        Returns:
            the credential that admits it, or the rejection.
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
        known = [hmac.compare_digest(digest, other) for other in self.tickets]  # no early exit: constant time
        if any(known):
            return Admitted(digest)
        return not_admitted("this ticket is not known to the relay: ask its operator for another")

    def vouches_for(self, twin: int, accounts: Iterable[bytes]) -> bool:
        """Return whether the operator lets the owner of `accounts` take the free id `twin`, without a ticket."""
        if any((twin, account) in self.accounts for account in accounts):
            return True
        return self.id_recovery == "all" and twin in self.twins and all(twin != other for other, _ in self.accounts)

    def reserves(self, twin: int) -> bool:
        """Return whether the free id `twin` goes only to an account that the operator vouches for."""
        return self.id_recovery == "off" or twin in self.twins

    def still(self, twin: int, admitted: Admitted) -> bool:
        """Return whether a twin that was admitted earlier would still be admitted under this policy."""
        if self.mode == "open" or twin in self.twins:
            return True
        return self.mode == "ticket" and (admitted.invited or admitted.ticket in self._ticket_set)


class AdmissionRule:
    """The current rule for which twins may use the relay.

    It combines the operator's policy, the suspended twins and each twin's most recent ticket. A twin that may not
    connect also gets no twin id, registry record or mailbox. If tickets are required, the twin's most recent ticket
    decides whether it gets these.

    Attributes:
        now: the policy from flags and files.
        suspended: ids of twins that are rejected regardless of the policy.
        excluded: ids of twins that the registry's operator has deleted or suspended.
        covers_all: false if the rule restricts only connecting (`--admission-scope sign-in`).
        holders: the ticket that each twin presented last; see `membership`.
        has_directory: whether a network's directory lists the members. The policy then governs only who may join.
    """

    def __init__(self, now: Admission | None = None, *, covers_all: bool = True, gives_ids: bool = False) -> None:
        """Create the rule for which twins may use the relay. No twin is suspended at first.

        Args:
            now: the policy; by default, open to all.
            covers_all: if false, the rule restricts only connecting, not registry records or mailboxes.
            gives_ids: whether this relay assigns twin ids. If so, a twin that never presented a ticket keeps its record
                and mailbox. Such a twin was registered by the operator, or before tickets were required.
        """
        self._gives_ids = gives_ids
        self.holders: dict[int, Admitted] = {}
        self.now = now or Admission()
        self.suspended: AbstractSet[int] = frozenset()
        self.excluded: Container[int | None] = ()
        self.covers_all = covers_all
        self.has_directory = False

    def is_shut_out(self, twin: int | None, *, elsewhere: bool = False) -> bool:
        """Return whether a twin is rejected whatever its credentials. Sign-in, sessions and routing all ask this.

        `elsewhere` is for a twin that uses another relay: this relay's own suspensions do not apply to it.
        """
        return twin in self.excluded or (not elsewhere and twin in self.suspended)

    def admit(self, twin: int | None, ticket: str | None) -> Admitted | Refusal:
        """Decide whether a twin may use this relay, and return the credential that admits it, or the rejection.

        A suspended twin is always rejected; for others, the allow list and tickets decide (`Admission.admit`).
        """
        if not self.is_shut_out(twin):
            return self.now.admit(twin, ticket)
        if twin in self.suspended:
            return not_admitted(f"twin {twin} is suspended at this relay: ask its operator")
        return not_admitted(
            f"twin {twin} is suspended or deleted in this relay's registry: ask the registry's operator"
        )

    def still(self, twin: int, admitted: Admitted) -> bool:
        """Return whether a twin that was admitted earlier may still use the relay.

        The current policy must accept its credential `admitted`, and the twin must not be suspended.
        """
        return not self.is_shut_out(twin) and (self.has_directory or self.now.still(twin, admitted))

    def takes_ticket(self, twin: int | None) -> bool:
        """Return whether a valid ticket would admit this twin.

        That is true if the relay admits by ticket and the twin is not suspended.
        """
        return self.now.mode == "ticket" and not self.is_shut_out(twin)

    @property
    def closed(self) -> bool:
        """Whether registration is restricted: a new twin needs a ticket, or the operator must add it."""
        return self.covers_all and self.now.mode != "open"

    def has_place(self, twin: int) -> bool:
        """Return whether a twin may have a registry record and a mailbox on this relay."""
        if self.is_shut_out(twin):
            return False
        if self.has_directory or not self.closed or twin in self.now.twins:
            return True
        if (admitted := self.holders.get(twin)) is not None:
            return self.now.still(twin, admitted)
        return self._gives_ids and self.now.mode == "ticket"


def hash_of(ticket: str) -> bytes:
    """Return the SHA-256 of a ticket, which is the form in which the relay stores it."""
    return hashlib.sha256(ticket.encode("utf-8", "surrogateescape")).digest()  # same decoding as HTTP headers


def not_admitted(text: str) -> Refusal:
    """Build the 403 rejection for a twin that is not admitted."""
    return Refusal("not_admitted", text, 403, retry_after_ms=RETRY_S * 1000)


def read_admission(
    mode: Mode, twins: frozenset[int], twins_file: Path | None, ticket_file: Path | None,
    *, accounts: frozenset[tuple[int, bytes]] = frozenset(), id_recovery: IdRecovery = "auto",
) -> Admission:  # fmt: skip
    """Read the allow-list and ticket files, and build the admission policy.

    Raises:
        AdmissionFileBad: a file is unreadable or has an invalid line.
    """
    listed, owners = split_entries(_read_twins(twins_file) if twins_file else ())
    tickets = _read_tickets(ticket_file) if ticket_file else ()
    return Admission(mode, twins | listed, tickets, accounts | owners, id_recovery)


def parse_entry(text: str) -> int | str:
    """Validate an entry of the allow list. Return the id for `ID`, and the text for `ID=ACCOUNT`.

    Raises:
        ValueError: the id or the account is invalid.
    """
    twin, has_account, account = text.partition("=")
    return f"{parse_twin(twin)}={encode_account(decode_account(account))}" if has_account else parse_twin(twin)


def split_entries(entries: Iterable[int | str]) -> tuple[frozenset[int], frozenset[tuple[int, bytes]]]:
    """Return the ids in results of `parse_entry`, and the pairs of id and account."""
    parts = [str(entry).partition("=") for entry in entries]
    accounts = frozenset((int(twin), decode_account(account)) for twin, _, account in parts if account)
    return frozenset(int(twin) for twin, _, _ in parts), accounts


def parse_twin(text: str) -> int:
    """Parse a decimal twin id.

    Raises:
        ValueError: the text is not a valid twin id.
    """
    if not (text.isascii() and text.isdigit()) or len(text) > 10 or not 0 < int(text) <= TWIN_ID_MAX:
        raise ValueError(f"{text[:40]!r} is not a twin id")
    return int(text)


def _read_twins(path: Path) -> frozenset[int | str]:
    twins = set()
    for number, line in _lines(path):
        twin, rest = first_field(line)
        try:
            if re.match(r"\S+[,;]", line) and rest[:1].isdigit():  # ambiguous: more twins, or a note
                raise ValueError(f"{line[:40]!r} has several numbers")
            twins.add(parse_entry(twin))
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
        if not tickets[-1]:  # do not print the line: it may be the ticket itself
            raise AdmissionFileBad(
                f"{path}, line {number} does not begin with the SHA-256 of a ticket (64 hex digits): make it with "
                "`printf %s TICKET | sha256sum`"
            )
    if len(tickets) > TICKETS_MAX:
        raise AdmissionFileBad(f"{path} has {len(tickets)} tickets: at most {TICKETS_MAX} are possible")
    return tuple(dict.fromkeys(tickets))


def _lines(path: Path) -> list[tuple[int, str]]:
    """Return the number and content of each non-empty line of a file, with `#` comments removed."""
    try:
        text = read_text_file(path, FILE_BYTES_MAX)
    except OSError as error:
        raise AdmissionFileBad(f"cannot read {path}: {error.strerror}") from None
    except (NotText, TooLarge) as error:
        raise AdmissionFileBad(f"{path} {error}") from None
    lines = ((number, plain(line.partition("#")[0])) for number, line in enumerate(text.splitlines(), 1))
    return [(number, line) for number, line in lines if line]
