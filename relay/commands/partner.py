"""`rmb-relay partner ...`: connects a named network with another one, and chooses what they share."""

import argparse
import re
import sys
import time
from collections.abc import Sequence

import orjson

from relay.commands import partner_list
from relay.commands.common import EXIT_OK, complain, make_parser
from relay.commands.invite import read_span
from relay.commands.network import (
    EXIT_CODES,
    OpenNetwork,
    add_network_flags,
    read_group,
    read_name,
    read_site,
    run_in_network,
)
from relay.commands.relay_locator import LOCATOR_HELP
from relay.network.partners.changes import PartnerChanges
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.invitation import MAIL_BYTES_MAX, PREFIX, read_invitation
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.files.secret_output import add_output_flag, print_secret
from rmb_peer.runtime.files.text_file import TooLarge, read_mail

NAME = "partner"

_EXAMPLES = f"""\
examples:
  rmb-relay partner invite globex --output globex.txt  at acme
  rmb-relay partner join - < globex.txt                at globex
  rmb-relay partner share globex warehouse @shops      at acme
  rmb-relay partner share acme purchasing              at globex
  rmb-relay partner list
  rmb-relay partner unshare globex @shops
  rmb-relay partner end globex

Messages cross only between shared sites. A site also needs a rule that allows the caller, such as purchasing@globex.
{EXIT_CODES}
{LOCATOR_HELP}"""

_HELP = {
    "invite": "print an invitation with which one other network becomes a partner",
    "join": "accept another network's invitation",
    "share": "let a partner see and reach sites or groups",
    "unshare": "stop sharing sites or groups",
    "end": "end a partnership, or revoke the invitation to one",
    "list": "show the partners, their links and what is shared",
}


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay partner` with the arguments after its name, and return the exit code."""
    return run_in_network(NAME, build_parser(), argv, _run)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay partner` and its actions."""
    parser = make_parser(NAME, "Connect this network with other networks, and share sites with them.", _EXAMPLES)
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    actions = {
        name: commands.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
        for name, text in _HELP.items()
    }
    name = flag_type(read_name)
    named = "the partner's name in this network"
    actions["invite"].add_argument("partner", metavar="NAME", type=name, help=named)
    actions["invite"].add_argument(
        "--expires",
        type=flag_type(read_span),
        default="7d",
        metavar="SPAN",
        help="how long the invitation is valid: 30min, 12h, 7d, 2w or never (default: 7d)",
    )
    add_output_flag(actions["invite"], "the invitation")
    actions["join"].add_argument("invitation", metavar="INVITATION", help="its text, or - to read standard input")
    actions["join"].add_argument("--name", type=name, help=f"{named} (default: its own name)")
    for action in ("invite", "join"):
        text = "let the partner's relays have private addresses (default: only if the inviting relay has one)"
        actions[action].add_argument("--private", action="store_true", help=text)
    actions["end"].add_argument("partner", metavar="PARTNER", type=flag_type(_read_ended), help=f"{named}, or its key")
    for action in ("share", "unshare"):
        actions[action].add_argument("partner", metavar="PARTNER", type=name, help=named)
        text = "site names, twin ids or @groups"
        actions[action].add_argument("what", nargs="+", metavar="SITE", type=flag_type(_read_shared), help=text)
    actions["list"].add_argument("partner", nargs="?", metavar="PARTNER", type=name, help="show this one in detail")
    for command in actions.values():
        add_network_flags(command)
    return parser


def _read_ended(text: str) -> str:
    return text if re.fullmatch("[0-9a-f]{64}", text) else read_name(text)


def _read_shared(text: str) -> int | str:
    return f"@{read_group(text)}" if text.startswith("@") else read_site(text)


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    if flags.command == "list":
        return await partner_list.run(flags, network)
    action = {"invite": _invite, "join": _join, "share": _share, "unshare": _share, "end": _end}[flags.command]
    await action(flags, PartnerChanges(network.store, network.writer))
    return EXIT_OK


def _print(flags: argparse.Namespace, text: str, **fields: object) -> None:
    print(orjson.dumps(fields).decode() if flags.json else text)


async def _invite(flags: argparse.Namespace, changes: PartnerChanges) -> None:
    until_s = None if flags.expires is None else int(time.time()) + flags.expires
    invitation = await changes.invite(flags.partner, until_s, is_private=flags.private)
    text = invitation.text()
    fields = {"invitation": text, "partner": flags.partner, "relay": invitation.relay, "until_s": until_s}
    print_secret(f"rmb-relay {NAME}", orjson.dumps(fields).decode() if flags.json else text, flags.output)
    if not flags.json:
        complain(NAME, f"send this secretly to the operator of {flags.partner}, who runs `rmb-relay partner join`")


async def _join(flags: argparse.Namespace, changes: PartnerChanges) -> None:
    try:
        text = flags.invitation
        invitation = read_invitation(read_mail(sys.stdin.buffer, MAIL_BYTES_MAX) if text == "-" else text)
    except TooLarge as error:
        raise RegistryRefused(f"the input {error}: give the output of `rmb-relay partner invite`") from None
    except BadRequest as error:
        reason = without_wire_prefix(str(error))
        if text != "-" and PREFIX not in text:
            reason += ". To read a file, run `rmb-relay partner join - < FILE`"
        raise RegistryRefused(reason.replace("rmb-relay invite", "rmb-relay partner invite")) from None
    partner, is_new = await changes.join(invitation, flags.name, is_private=flags.private)
    name = partner.name
    text = f"{name} is now a partner. Nothing is shared yet: run `rmb-relay partner share {name} SITE`"
    _print(
        flags, text if is_new else f"{name} is a partner already", partner=name, key=partner.key.hex(), changed=is_new
    )


async def _share(flags: argparse.Namespace, changes: PartnerChanges) -> None:
    name = flags.partner
    is_shared = flags.command == "share"
    results, count = await changes.share(name, flags.what, is_shared=is_shared)
    texts = (f"is now shared with {name}", f"was shared with {name} already")
    if not is_shared:
        texts = (f"is no longer shared with {name}", f"was not shared with {name}")
    lines = []
    listed = []
    for one in results:
        is_site = isinstance(one.what, int)
        listed.append({"twin" if is_site else "group": one.what, "changed": one.is_changed})
        if is_site and one.is_exported != is_shared:
            state = "will be shared when it is resumed" if is_shared else "stays shared through a group"
            lines.append(f"{one.label} {state}")
        else:
            lines.append(f"{one.label} {texts[not one.is_changed]}")
        if is_site:
            listed[-1]["shared"] = one.is_exported
    _print(flags, "\n".join(lines), partner=name, shares=listed, sites=count)


async def _end(flags: argparse.Namespace, changes: PartnerChanges) -> None:
    name = flags.partner
    has_ended, revoked = await changes.end(name)
    lines = [f"the partnership with {name} has ended, and nothing is shared any more"] * has_ended
    lines += [f"the invitation for {name} is revoked"] * bool(revoked)
    text = "\n".join(lines) or f"the partnership with {name} had ended already"
    _print(flags, text, partner=name, changed=has_ended, revoked=revoked)
