"""Entry point of `rmb-relay`: dispatches to a subcommand, or runs the relay if none is given."""

import sys
from collections.abc import Sequence
from importlib import import_module

from relay.commands import COMMANDS, module_of
from rmb_peer.runtime.processes.command import exit_quickly, run_command, start_quickly
from rmb_peer.runtime.processes.core_dumps import write_no_core_dumps
from rmb_peer.runtime.processes.init_process import leave_process_1


def main(argv: Sequence[str] | None = None) -> int:
    """Run the subcommand named by the first argument, or else the relay.

    Args:
        argv: arguments without the program name; those of the process by default.

    Returns:
        0 after a graceful shutdown, 1 if the relay cannot start, 2 for a usage error; or the subcommand's exit code.
    """
    if argv is None:
        leave_process_1()
        start_quickly()
        exit_quickly()
        write_no_core_dumps()
    words = sys.argv[1:] if argv is None else list(argv)
    name, rest = (words[0], words[1:]) if words and words[0] in COMMANDS else ("run", words)
    return run_command(lambda: _run(name, rest))


def _run(name: str, argv: list[str]) -> int:
    try:
        return int(import_module(f"relay.commands.{module_of(name)}").main(argv))
    except SystemExit as ended:  # argparse has printed the reason
        return int(ended.code or 0)
