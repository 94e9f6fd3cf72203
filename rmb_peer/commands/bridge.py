"""`rmb-peer bridge`: subjects of NATS and buckets of S3, wanted or offered elsewhere."""

import argparse
import os
from dataclasses import replace
from typing import Any

from rmb_peer.commands import bridge_control
from rmb_peer.commands.run import from_environment
from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_USAGE,
    add_log_flags,
    complain,
    make_parser,
)
from rmb_peer.commands.shared.secret import add_secret_flags, read_secret
from rmb_peer.runtime.settings import path_type

PROG = "rmb-peer bridge"
EXIT_TROUBLE = 3

_EPILOG = f"""\
The file is that of the gateway, with a table [bridge]: see docs/bridges.md. The bridge runs beside the gateway, with
the same identity and relays. SIGHUP, or a change of the file, makes it take other publications and subscriptions.

examples:
  rmb-peer bridge --config gateway.toml
  rmb-peer bridge status --config gateway.toml
  rmb-peer bridge sync --config gateway.toml
  rmb-peer bridge status --config gateway.toml --json | jq '.subscribed[] | {{subject, behind_messages}}'

exit codes of `status` and `sync`:
  {EXIT_OK}  all is well; every wanted object is here
  {EXIT_FAILED}  `status`: no bridge runs with this file; `sync`: it could not start, or was stopped
  {EXIT_USAGE}  wrong usage, or settings that cannot be used
  {EXIT_TROUBLE}  something is wrong: the table says what
"""


def build_parser() -> argparse.ArgumentParser:
    """The flags of this command."""
    parser = make_parser(PROG, "Bridge NATS subjects and S3 buckets to other clusters.", _EPILOG)
    parser.add_argument(
        "what",
        nargs="?",
        choices=("run", "status", "sync", *bridge_control.FLAGS),
        default="run",
        help="run it (default); ask the one that runs; or bring all wanted objects of S3 buckets here once, and end",
    )
    parser.add_argument(
        "--config", type=path_type, required=True, metavar="FILE", help="TOML file with a table [bridge]"
    )
    parser.add_argument(
        "--direct-listen",
        metavar="[IP]:PORT",
        help="UDP port for direct links, past the relays; your router is asked to forward it. Needs "
        "`pip install 'rmb-peer[direct]'`",
    )
    parser.add_argument(
        "--iroh-relay",
        action="append",
        metavar="URL",
        help="iroh relay that brings two sides behind NAT together; both name the same one (default: none)",
    )
    parser.add_argument(
        "--relay-bytes",
        metavar="SIZE",
        help="larger objects wait for a direct link, unless their subscription says otherwise (default: 64MiB)",
    )
    parser.add_argument("--json", action="store_true", help="status as JSON, nothing else on standard output")
    bridge_control.add_flags(parser)
    add_secret_flags(parser)
    add_log_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run the command; see the help for exit codes."""
    arguments = build_parser().parse_args(argv)

    from rmb_peer.bridges import toml_settings
    from rmb_peer.bridges.fields import BadSetting, Fields, key_of
    from rmb_peer.bridges.rules import Rules
    from rmb_peer.bridges.settings import BridgeSettings
    from rmb_peer.gateway.config import access_rules
    from rmb_peer.protocol.errors import BadRequest, LocalError
    from rmb_peer.protocol.identity import Identity
    from rmb_peer.runtime.logs import setup_logging
    from rmb_peer.runtime.settings import read_toml

    flags = {
        "direct-listen": arguments.direct_listen,
        "iroh-relay": arguments.iroh_relay,
        "relay-bytes": arguments.relay_bytes,
    }

    def values() -> dict[str, Any]:
        try:
            read = read_toml(arguments.config)
        except OSError as error:
            raise BadSetting(f"cannot read {arguments.config}: {error.strerror}") from None
        except ValueError as error:
            raise BadSetting(f"{arguments.config} {error}") from None
        given = {name: value for name, value in flags.items() if value is not None}
        return read | from_environment() | {"bridge": {**Fields(read).table("bridge").values, **given}}

    def read() -> BridgeSettings:
        given = values()
        try:
            rules = Rules(*access_rules({key_of(name): value for name, value in given.items()}))
        except BadRequest as error:
            raise BadSetting(str(error)) from None
        return replace(toml_settings.read(given), rules=rules)

    try:
        settings = read()
        if arguments.what == "status":
            from rmb_peer.commands.bridge_status import show_status

            return show_status(settings, arguments.json)
        if arguments.what in bridge_control.FLAGS:
            return bridge_control.send(settings.data, arguments)
        file = Fields(values())
        key_type = file.text("key-type", "sr25519").lower()
        secret = read_secret(arguments.mnemonic, arguments.mnemonic_file or file.path("mnemonic-file"))
        identity = Identity.from_secret(secret, key_type, os.urandom)  # type: ignore[arg-type] # checked there
        setup_logging(arguments.debug, arguments.log_format)
        if arguments.what == "sync":
            from rmb_peer.commands.bridge_sync import sync

            return sync(settings, identity, arguments.json)

        from rmb_peer.bridges.running import run

        run(read, identity, arguments.config)
    except (BadSetting, BadRequest) as error:
        complain(PROG, str(error))
        return EXIT_USAGE
    except LocalError as error:
        complain(PROG, str(error))
        return EXIT_FAILED
    return EXIT_OK
