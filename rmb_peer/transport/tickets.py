"""Loading of relay admission tickets from a file or an environment variable.

A ticket is sent only to the relay that it is for, in a header (`TICKET_HEADER`), with both rmb.1 and rmb.2. Tickets
never appear in logs or error messages.
"""

import logging
from collections.abc import Mapping, Sequence
from ipaddress import ip_address
from pathlib import Path
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.pasted import visible
from rmb_peer.runtime.configuration.relay_values import relay_name
from rmb_peer.runtime.configuration.setting_values import first_field, plain, variable
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file
from rmb_peer.runtime.logs import event, get_logger

TICKET_VARIABLE = "RMB_RELAY_TICKET"
"""Environment variable that holds a ticket, or text in the format of the ticket file."""

FILE_BYTES_MAX = 64 * 1024
"""Maximum size of the ticket file. Four relays need less than 3 KiB."""

TICKET_CHARS_MAX = 512
"""Maximum ticket length that rmb-relay accepts."""

_LOG = get_logger("link")


class Tickets:
    """The admission ticket of each relay, read from a ticket file or an environment variable.

    The file is reread for every connection attempt, to pick up new tickets.
    """

    def __init__(self, file: Path | None, relays: Sequence[str]) -> None:
        """Load the tickets.

        Args:
            file: lines of the form `RELAY TICKET`, or only the ticket if there is one relay. With `None`, tickets are
                read from the environment variable RMB_RELAY_TICKET, if set.
            relays: URLs of all relays.

        Raises:
            BadRequest: the file is unreadable or malformed. The message never contains a ticket.
        """
        self._file = file
        self._relays = tuple(relays)
        self._foreign: tuple[int, ...] = ()
        self._tickets = self._read()
        for url in self._relays:
            if relay_of_url(url) in self._tickets and not _is_private(url):
                event(_LOG, logging.WARNING, "the ticket goes to this relay without TLS: use wss://", relay=url)

    def of(self, url: str) -> str | None:
        """Return the ticket for a relay URL, or `None`. Rereads the ticket file."""
        if self._file is not None:
            try:
                self._tickets = self._read()
            except BadRequest as error:
                event(
                    _LOG,
                    logging.WARNING,
                    "cannot reload the ticket file; using the previous tickets",
                    reason=str(error),
                )
        return self._tickets.get(relay_of_url(url))

    def _read(self) -> dict[str, str]:
        if self._file is None:
            origin = TICKET_VARIABLE
            text = variable(TICKET_VARIABLE) or ""
        else:
            origin = str(self._file)
            try:
                text = read_text_file(self._file, FILE_BYTES_MAX)
            except OSError as error:
                raise BadRequest(f"cannot read the ticket file {self._file}: {error.strerror}") from None
            except (NotText, TooLarge) as error:
                raise BadRequest(f"the ticket file {self._file} {error}") from None
        tickets, foreign = _parse(text, origin, self._relays)
        if foreign != self._foreign:  # warn once, not on every connection attempt
            self._foreign = foreign
            for line in foreign:  # do not log the line: any of its words could be the ticket
                event(
                    _LOG,
                    logging.WARNING,
                    "ignoring a ticket that matches no configured relay",
                    origin=origin,
                    line=line,
                )
        return tickets


def check_ticket(ticket: str) -> str:
    """Validate a ticket's format and return the ticket.

    Raises:
        BadRequest: it is empty, too long or has characters that are not allowed in an HTTP header.
    """
    if not (ticket.isascii() and ticket.isprintable()) or not 0 < len(ticket) <= TICKET_CHARS_MAX:
        raise BadRequest(f"a ticket is at most {TICKET_CHARS_MAX} ASCII characters")
    return ticket


def tickets_by_url(given: str | Mapping[str, str] | None, relays: Sequence[str]) -> dict[str, str]:
    """Return the ticket for each URL in `relays` that has one, given one for all or a mapping by URL or `HOST:PORT`.

    Raises:
        BadRequest: a ticket is malformed, or is for another relay.
    """
    if given is None or isinstance(given, str):
        return {} if given is None else dict.fromkeys(relays, check_ticket(given))
    names = _names(relays)
    if not names.keys() >= set(map(_name, given)):  # do not show the key: it could be a ticket
        raise BadRequest(f"each key of the tickets must be one of the relays: {', '.join(relays)}")
    tickets = {names[_name(relay)]: check_ticket(ticket) for relay, ticket in given.items()}
    return {url: tickets[relay_of_url(url)] for url in relays if relay_of_url(url) in tickets}


def _parse(text: str, origin: str, relays: Sequence[str]) -> tuple[dict[str, str], tuple[int, ...]]:
    """Parse the text of a file of relay admission tickets; `origin` names its source in error messages.

    Return the tickets by relay name, and the numbers of the lines that name an unknown relay. `relays` holds the URLs
    of the known relays.
    """
    own_names = _names(relays)
    tickets = {}
    foreign = list[int]()
    for number, line in enumerate(text.splitlines(), 1):
        line = plain(visible(line.partition("#")[0]))
        if not line:
            continue
        name, ticket = first_field(line)
        if len(relays) == 1 and len(line.split()) == 1 and (not ticket or _name(name) not in own_names):
            # a bare ticket, which may contain any punctuation
            name = relays[0]
            ticket = line
        if not ticket or " " in ticket:
            raise BadRequest(
                f"{origin}, line {number}: expected the name of a relay and its ticket, as HOST[:PORT] TICKET"
            )
        try:
            check_ticket(ticket)
        except BadRequest as error:
            raise BadRequest(f"{origin}, line {number}: {error}") from None
        if _name(name) in own_names:
            tickets[own_names[_name(name)]] = ticket
        else:
            foreign.append(number)
    return tickets, tuple(foreign)


def _names(relays: Sequence[str]) -> dict[str, str]:
    """Map each spelling of a relay that a ticket file may use to the relay's canonical name.

    `relays` holds the relays' URLs. For example, `host:443` maps to `host` for a `wss://` relay.
    """
    names = dict[str, str]()
    for url in relays:
        name = relay_of_url(url)
        implied = 443 if urlsplit(url).scheme == "wss" else 80
        names |= {name: name, _name(url): name, f"{name}:{implied}": name}
    return names


def _name(text: str) -> str:
    """Return the relay name for a URL or host, or the lower-cased input if it is neither."""
    try:
        return relay_name(text.rstrip(":"))
    except BadRequest:
        return text.lower()


def _is_private(url: str) -> bool:
    """Return whether a ticket can be sent to this relay URL safely: the URL uses TLS or a loopback address."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    try:
        return parts.scheme == "wss" or ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
