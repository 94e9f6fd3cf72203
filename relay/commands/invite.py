"""`rmb-relay invite`: creates an invitation that a guest passes to `rmb-peer join`.

The command stores the hash of a new ticket in the relay's Redis, so it works from any machine that reaches Redis and
takes effect immediately.
"""

import argparse
import asyncio
import json
import re
import secrets
import shutil
import sys
import time
import unicodedata
from contextlib import suppress
from typing import Any

from relay.commands.common import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_USAGE,
    coloured,
    complain,
    make_parser,
    print_table,
    printable,
)
from relay.commands.reach import what_else
from relay.commands.relay_locator import LOCATOR_HELP, find_relay
from relay.commands.store import add_store_flags, no_store, opened_store
from relay.signin.invitations import InvitationRecord, Invitations, RelayDescription, TooMany
from relay.store.client import STORE_ERRORS
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.site_names import SITE_NAME_CHARS_MAX, is_site_name, twin_labels
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.runtime.quantities import read_whole_duration
from rmb_peer.runtime.relay_values import relay_url
from rmb_peer.runtime.settings import flag_type

NAME = "invite"

TICKET_BYTES = 16
"""Random bytes in a ticket: as hard to guess as an AES-128 key. More would lengthen the invitation."""

NAME_CHARS_MAX = 100

UNNAMED = "guests"
"""The name under which an invitation without `--for` is listed and revoked."""

_SPAN_S_MAX = 99_999 * 7 * 86_400

_EPILOG = f"""\
examples:
  rmb-relay invite --for workshop --expires 7d        print an invitation; guests run: rmb-peer join INVITATION
  rmb-relay invite --for lisbon --once                for one site, which gets the name lisbon
  rmb-relay invite --for ann --data /var/lib/rmb-relay
  rmb-relay invite --list                             list the invitations and the twins that used them
  rmb-relay invite --revoke workshop                  revoke it and disconnect its twins from this relay

Anyone with the invitation can join until it expires; twins that have joined keep their access. With --once, only the
first twin can join; it can use the invitation again, for example on a new machine.

{LOCATOR_HELP}

The invitation contains a ticket if the relay runs with --admission ticket. An open relay needs none.

exit codes:
  {EXIT_OK}  done
  {EXIT_FAILED}  Redis cannot be used, or no relay has run on it
  {EXIT_USAGE}  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay invite`."""
    parser = make_parser(NAME, "Create an invitation to this relay.", _EPILOG)
    parser.add_argument(
        "--for",
        dest="name",
        type=flag_type(_name),
        help=f"name of the invited site or group; the guest's default site name (default: {UNNAMED}, and no site name)",
    )
    parser.add_argument("--once", action="store_true", help="admit only the first twin that uses the invitation")
    parser.add_argument(
        "--expires",
        type=flag_type(read_span),
        default="7d",
        metavar="SPAN",
        help="how long new twins can join: 30min, 12h, 7d, 2w or never (default: 7d)",
    )
    parser.add_argument(
        "--relay", type=flag_type(_url), metavar="URL", help="the relay's URL for guests (default: its first --domain)"
    )
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--list", action="store_true", help="show all invitations")
    what.add_argument(
        "--revoke", type=flag_type(_name), metavar="NAME", help="revoke the invitations created with --for NAME"
    )
    parser.add_argument("--json", action="store_true", help="print only JSON on standard output")
    add_store_flags(parser)
    return parser


def read_span(text: str) -> int | None:
    """Parse a duration such as `7d` into seconds; return None for `never`.

    Raises:
        ValueError: `text` is neither.
    """
    if text.lower() == "never":
        return None
    if text[-1:].isalpha():  # a unit is required: a plain 7 could be meant as days
        with suppress(ValueError):
            return read_whole_duration(text, 1, _SPAN_S_MAX)
    raise ValueError(f"invalid duration {text[:20]!r}: expected a number with s, min, h, d or w, as in 7d; or never")


def main(argv: list[str]) -> int:
    """Run `rmb-relay invite` and return its exit code; the help lists the codes."""
    parser = build_parser()
    flags = parser.parse_args(argv)
    find_relay(parser, flags)
    try:
        return asyncio.run(_run(flags))
    except (*STORE_ERRORS, RegistryUnavailable, ValueError) as error:
        complain(NAME, no_store(flags, error))
        return EXIT_FAILED


async def _run(flags: argparse.Namespace) -> int:
    async with opened_store(flags) as store:
        invitations = Invitations(store, time.time)
        if flags.list:
            listed = await invitations.listed()
            _show([_fields(ticket, twins, await invitations.site_names(twins)) for ticket, twins in listed], flags.json)
            return EXIT_OK
        if flags.revoke:
            used = {twin for one, twins in await invitations.listed() if one.name == flags.revoke for twin in twins}
            _, advice = await what_else(store, "suspend", sorted(used))
            return _revoked(flags, await invitations.revoke(flags.revoke), advice if used else None)
        about = await invitations.about()
        if about is None:
            complain(
                NAME, "no relay of this release has run on this Redis: start it first, or give its --data or --redis"
            )
            return EXIT_FAILED
        if about.admission == "list":
            complain(NAME, "this relay admits only listed twins: start it with --admission ticket to invite others")
            return EXIT_FAILED
        if flags.once and about.admission != "ticket":
            complain(NAME, "this relay is open to all: start it with --admission ticket to use --once")
            return EXIT_FAILED
        ticket, name = None, flags.name or UNNAMED
        now_s = int(time.time())
        until_s = None if flags.expires is None else now_s + flags.expires
        if about.admission == "ticket":
            ticket = secrets.token_urlsafe(TICKET_BYTES)
            try:
                await invitations.add(ticket, InvitationRecord(name, now_s, until_s, flags.once))
            except TooMany as error:
                complain(NAME, str(error))
                return EXIT_FAILED
    url = flags.relay or about.url
    site, pin = site_name_for(flags.name or ""), about.tls_pin if url.startswith("wss:") else None
    text = Invitation(url, bytes.fromhex(about.key), about.registry, ticket, site, pin, about.registry_pin).text()
    if flags.json:
        fields = {"invitation": text, "for": name, "relay": url, "until_s": until_s if ticket else None}
        print(json.dumps(fields | {"once": flags.once, "name": site, "tls_pin": pin}))
        return EXIT_OK
    print(text)
    _explain(text, about, url, open_to_all=ticket is None, named=flags.relay is not None)
    if flags.name and site != flags.name:
        complain(NAME, f"the site's name will be {site}" if site else "--for gives no site name: use join --name")
    return EXIT_OK


def site_name_for(text: str) -> str | None:
    """Derive a site name from free text, as `sao-paulo` from `São Paulo`; return None if no valid name results."""
    letters = "".join(
        char for char in unicodedata.normalize("NFKD", text.casefold()) if not unicodedata.combining(char)
    )
    name = "-".join(re.findall(r"[^\W_]+", letters))[:SITE_NAME_CHARS_MAX].rstrip("-")
    return name if is_site_name(name) else None


def _explain(text: str, about: RelayDescription, url: str, *, open_to_all: bool, named: bool) -> None:
    """Print warnings and hints about the invitation `text` to standard error, keeping standard output for `text`.

    `open_to_all` means that the relay needs no ticket, and `named` that `url` was given with `--relay`.
    """
    if about.at_home and not named:
        complain(NAME, f"only this machine reaches {url}: start the relay with --domain, or give --relay")
    if about.registry and about.registry[0].startswith(("http://", "https://")):
        complain(NAME, f"a new site must first join the relay at {about.registry[0]}, unless that is open to all")
    if open_to_all:
        complain(NAME, "the relay is open, so the invitation has no ticket and never expires (see --admission)")
    if sys.stdout.isatty() and sys.stderr.isatty():
        sys.stderr.write(f"{_qr_code(text)}\nYour guests type: {coloured(f'rmb-peer join {text[:12]}…', '1')}\n")


def _qr_code(text: str) -> str:
    """Render `text` as a QR code; return an empty string if the terminal is too small or segno is not installed."""
    try:
        import segno
    except ImportError:
        return ""
    import io

    drawn = io.StringIO()
    segno.make(text, micro=False, error="l").terminal(drawn, border=2, compact=True)
    lines = re.sub(r"\x1b\[[0-9;]*m", "", drawn.getvalue()).splitlines()
    size = shutil.get_terminal_size()
    return "\n" + drawn.getvalue() if len(lines[0]) <= size.columns and len(lines) < size.lines else ""


def _revoked(flags: argparse.Namespace, count: int, advice: str | None) -> int:
    if not count:
        complain(NAME, f"there is no invitation for {flags.revoke}; see --list")
        return EXIT_FAILED
    if flags.json:
        print(json.dumps({"revoked": flags.revoke, "count": count}))
    else:
        print(f"{count} revoked; twins that used it are disconnected within seconds")
    if advice:
        complain(NAME, f"this applies to this relay only, and other relays may still admit those twins; {advice}")
    return EXIT_OK


def _fields(ticket: InvitationRecord, twins: list[int], names: dict[int, str]) -> dict[str, Any]:
    times = {"made_s": ticket.made_at_s, "until_s": ticket.until_s}
    return {"for": ticket.name, **times, "twins": twins, "once": ticket.once, "names": names}


def _show(rows: list[dict[str, Any]], as_json: bool) -> None:
    if as_json:
        print(json.dumps(rows))
        return
    texts = [(row["for"], _day(row["made_s"]), _day(row["until_s"]), _twins(row)) for row in rows]
    print_table(("for", "created", "expires", "twins"), texts)


def _twins(row: dict[str, Any]) -> str:
    return (twin_labels(row["twins"], row["names"]) or "none yet") + (" (once)" if row["once"] else "")


def _day(at_s: int | None) -> str:
    return "never" if at_s is None else time.strftime("%Y-%m-%d %H:%M", time.localtime(at_s))


def _name(text: str) -> str:
    if not text or len(text) > NAME_CHARS_MAX or printable(text) != text:
        raise ValueError(f"expected a name of 1 to {NAME_CHARS_MAX} characters on one line")
    return text


def _url(text: str) -> str:
    url = relay_url(text)
    relay_of_url(url)
    return url
