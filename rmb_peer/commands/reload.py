"""`rmb-peer reload`: makes a running gateway read its settings again, and reports the result."""

import argparse
import os
from pathlib import Path

from rmb_peer.commands.shared.command_line import make_parser
from rmb_peer.runtime.configuration.reload_command import RELOAD_HELP, add_reload_flags, reload_program
from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.configuration.site_files import CONFIG_NAME, DIRECTORY_DEFAULT, named_config

PROG = "rmb-peer reload"

_EPILOG = f"""\
examples:
  rmb-peer reload
  rmb-peer reload --config rmb-gateway
  rmb-peer reload --json

Access rules, closed topics, tunnels and log settings change without a restart. Every gateway on this machine that uses
the file reloads it, including a standby. A gateway without a file is found by its working directory.
{RELOAD_HELP}"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer reload`."""
    parser = make_parser(PROG, "Apply changed settings to a running gateway, and wait for the result.", _EPILOG)
    text = "the gateway's configuration file or site directory (default: RMB_CONFIG, or the site here)"
    parser.add_argument("--config", type=path_type, metavar="PATH", help=text)
    add_reload_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer reload` and return its exit code; the help lists the codes."""
    parser = build_parser()
    flags = parser.parse_args(argv)
    if flags.pid is not None and flags.config:
        parser.error("use either --pid or --config")
    named = named_config(flags.config)
    nearby = [path for path in (Path(CONFIG_NAME), DIRECTORY_DEFAULT / CONFIG_NAME) if os.path.lexists(path)]
    paths = [named] if named else nearby or [Path()]
    return reload_program(PROG, "gateway", paths if flags.pid is None else [], flags)
