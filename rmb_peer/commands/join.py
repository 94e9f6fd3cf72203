"""`rmb-peer join`: accepts an invitation to a relay, and creates a site directory or adds the relay to one.

The command is idempotent, so running it again resumes a failed attempt. Its steps are in the package `joining`.
"""

import argparse
import json
import os
import sys
from functools import partial
from pathlib import Path

from rmb_peer.commands.joining import MNEMONIC, TICKET
from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_TIMEOUT,
    EXIT_USAGE,
    complain,
    make_parser,
    print_fields,
)
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.name_patterns import check_match
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.runtime.configuration.quantities import read_duration
from rmb_peer.runtime.configuration.settings import flag_type, path_type
from rmb_peer.runtime.configuration.site_files import CONFIG_NAME as CONFIG
from rmb_peer.runtime.configuration.site_files import DIRECTORY_DEFAULT, named_config

PROG = "rmb-peer join"

SYSTEMD = Path("/run/systemd/system")
"""A directory that exists only if systemd runs the machine (sd_booted(3))."""

WAIT_S = 900
"""Seconds for which `join` retries by default, if the relay asks it to."""

_EPILOG = f"""\
examples:
  rmb-peer join rmbjoin2Vh…                       the invitation from the relay's operator
  rmb-peer join rmbjoin2Vh… --name lisbon --folder /etc/rmb --redis redis://localhost:6379/1
  rmb-peer join rmbjoin2Vh… --mnemonic-file saved.mnemonic     replace a lost machine: same twin, same name
  pbpaste | rmb-peer join -                       from standard input

Creates a directory with {CONFIG}, {MNEMONIC} and, if the relay needs one, a {TICKET}; registers a twin and its name,
connects to the relay, and sends a message to itself. Then start the gateway with the command that it prints.

If the directory already has a site, the relay is added to it, for failover. Both relays must use the same registry.

A new site has a private Redis; `--redis embedded:6379` opens it to all users of this machine.

In a named network, the invitation has the name, or a pattern for --name. At a member, an invitation updates the relay's
address.

{MNEMONIC} is your identity: keep a copy in a safe place, together with the invitation.

exit codes:
  {EXIT_OK}  success: the test message was delivered
  {EXIT_FAILED}  the relay denied access, or the files cannot be written
  {EXIT_USAGE}  the invitation is invalid, the name is taken, or the directory has another identity, registry or owner;
     or the Redis is unsuitable or another site's
  {EXIT_TIMEOUT}  the relay does not respond, or still asks to try again later
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer join`."""
    parser = make_parser(PROG, "Accept an invitation to a relay and set up a gateway for it.", _EPILOG)
    parser.add_argument("invitation", nargs="+", metavar="TEXT", help="the invitation; - reads it from standard input")
    parser.add_argument(
        "--folder",
        "--config",
        type=path_type,
        metavar="DIR",
        help=f"the site directory (default: that of RMB_CONFIG, else ./{DIRECTORY_DEFAULT})",
    )
    parser.add_argument(
        "--name",
        type=flag_type(check_site_name),
        help="the name by which others call this site (default: the one it has, else the invitation's)",
    )
    parser.add_argument(
        "--mnemonic-file", type=path_type, metavar="FILE", help="use this saved identity instead of creating one"
    )
    redis = parser.add_mutually_exclusive_group()
    redis.add_argument(
        "-r",
        "--redis",
        metavar="URL",
        help="Redis of a new site (default: an embedded one that only this user can reach). At an existing site, "
        "embedded[:PORT] closes or opens the port of its embedded Redis",
    )
    redis.add_argument(
        "--private-redis",
        action="store_true",
        help="use an embedded Redis without a TCP port, so that other users of this machine cannot reach it",
    )
    parser.add_argument(
        "--ca-file", type=path_type, metavar="FILE", help="CAs (PEM) to trust besides the system's; the site keeps them"
    )
    parser.add_argument(
        "--relay-pin", choices=["ca"], help="accept relays through a CA instead of pins, behind a TLS-inspecting proxy"
    )
    parser.add_argument(
        "--follow-names",
        action="store_true",
        help="in a named network: accept the new holder of a name without `twin accept`",
    )
    parser.add_argument("--take-over", action="store_true", help="accept a Redis database that another site has used")
    parser.add_argument(
        "--offline",
        action="store_true",
        help="only write the directory, and print its configuration file's path; the gateway registers when it starts",
    )
    parser.add_argument(
        "--wait",
        type=flag_type(read_duration),
        metavar="SPAN",
        help="how long to retry while the relay is unreachable or busy, such as 1h; 0 for one attempt (default: "
        f"{WAIT_S // 60}min, and only if the relay asks to wait)",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer join` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)

    import logging

    from rmb_peer.commands.joining import report
    from rmb_peer.commands.joining.attempt import JoinFailed, accept_at_any, explained, retrying
    from rmb_peer.commands.joining.directory import SiteDirectory
    from rmb_peer.gateway.configuration.config import load_site
    from rmb_peer.protocol.invitation import read_invitation

    logging.getLogger("rmb").setLevel(logging.ERROR)  # errors are reported below
    named = arguments.folder or named_config()
    folder = (named or DIRECTORY_DEFAULT).absolute()
    folder = folder.parent if folder.name == CONFIG else folder
    try:
        with explained(folder):
            text = _read_input() if arguments.invitation == ["-"] else " ".join(arguments.invitation)
            if [text] == arguments.invitation and os.path.isfile(text):  # noqa: PTH113 - never raises
                raise BadRequest(f"no invitation found: to read it from a file, run `{PROG} - < FILE`")
            invitation = read_invitation(text)
            site_for = partial(
                SiteDirectory, folder, redis=arguments.redis, saved=arguments.mnemonic_file,
                is_named=named is not None, private_redis=arguments.private_redis,
                settings={"follow-names": True} if arguments.follow_names else None,
                ca_file=arguments.ca_file, by_ca=arguments.relay_pin is not None,
            )  # fmt: skip
            if arguments.offline:
                if arguments.name and invitation.names:
                    check_match(arguments.name, invitation.names)
                site = site_for(invitation)
                site.save_identity()
                site.save(arguments.name or (None if site.before or invitation.network_key else invitation.name))
                print(json.dumps({"config": str(site.file)}) if arguments.json else site.file)
                return EXIT_OK
            site, enrolment = retrying(
                partial(accept_at_any, invitation, site_for, arguments.name, take_over=arguments.take_over),
                WAIT_S if arguments.wait is None else arguments.wait,
                lambda reason: complain(PROG, f"waiting to retry: {reason}"),
                only_if_asked=arguments.wait is None,
            )
            found = report.summary(site.file, load_site(site.file), site.relay, enrolment)
    except JoinFailed as error:
        complain(PROG, str(error))
        return error.code
    if arguments.json:
        print(json.dumps(found))
        return EXIT_OK
    print_fields(report.lines(found, enrolment.round_trip_s))
    return offer_service(site.file) if site.before is None else EXIT_OK


def offer_service(config: Path) -> int:
    """On a terminal, offer to install the gateway as a systemd service, and do so if accepted. Return the exit code."""
    if not (SYSTEMD.exists() and sys.stdin.isatty() and sys.stdout.isatty()):
        return EXIT_OK
    try:
        answer = input("\nStart it as a systemd service, now and at every boot? [y/N] ")
    except EOFError:
        return EXIT_OK
    if answer.strip().lower() not in ("y", "yes"):
        return EXIT_OK
    from rmb_peer.commands import service

    return service.main(["install", "--config", str(config)])


def _read_input() -> str:
    from rmb_peer.protocol.invitation import MAIL_BYTES_MAX
    from rmb_peer.runtime.files.text_file import TooLarge, read_mail

    try:
        return read_mail(sys.stdin.buffer, MAIL_BYTES_MAX)
    except TooLarge as error:
        raise BadRequest(f"standard input {error}: expected an invitation") from None
