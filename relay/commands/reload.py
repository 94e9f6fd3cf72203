"""`rmb-relay reload`: makes a running relay read its settings again, and reports the result."""

import argparse

from relay.commands.common import make_parser
from relay.commands.relay_locator import add_locator_flags, find_relay
from relay.settings.parser import named_config
from rmb_peer.runtime.configuration.reload_command import RELOAD_HELP, add_reload_flags, reload_program

_EPILOG = f"""\
examples:
  rmb-relay reload
  rmb-relay reload --data rmb-relay-data
  rmb-relay reload --json

Limits, admission lists, certificates, drain times and log settings change without a restart. With --processes, the
command waits for all of them. Without a flag, it uses RMB_RELAY_CONFIG, or else the data directory here.
{RELOAD_HELP}"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay reload`."""
    parser = make_parser("reload", "Apply changed settings to a running relay, and wait for the result.", _EPILOG)
    add_locator_flags(parser)
    add_reload_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-relay reload` and return its exit code; the help lists the codes."""
    parser = build_parser()
    flags = parser.parse_args(argv)
    if sum(value is not None for value in (flags.pid, flags.config, flags.data)) > 1:
        parser.error("use only one of --config, --data and --pid")
    paths = []
    if flags.pid is None:
        file = None if flags.data else flags.config or named_config()  # not read here, because it may be invalid
        paths.append(file or find_relay(parser, flags).data_folder)
    return reload_program(parser.prog, "relay", paths, flags)
