"""Entry point of `rmb-peer`: dispatches to a subcommand, `run` by default."""

import gc
import sys
from importlib import import_module

from rmb_peer.commands import COMMANDS
from rmb_peer.runtime.processes.command import exit_quickly, run_command, start_quickly
from rmb_peer.runtime.processes.core_dumps import write_no_core_dumps
from rmb_peer.runtime.processes.init_process import leave_process_1

_COLLECT_OFTEN = ("serve", "topic", "order", "bao")
"""Commands that handle payloads for a long time, and whose memory use is known only with Python's default collector."""

_COLLECT_NEVER = ("status", "check-config", "doctor", "join")
"""Commands that end before their garbage matters."""


def main(argv: list[str] | None = None) -> int:
    """Run one command.

    Args:
        argv: arguments without the program name; those of the process by default.

    Returns:
        the exit code: 0 success, 1 failure, 2 usage, and what a subcommand documents.
    """
    arguments = sys.argv[1:] if argv is None else argv
    name, rest = (arguments[0], arguments[1:]) if arguments and arguments[0] in COMMANDS else ("run", arguments)
    if argv is None and name != "exec":  # its program would inherit these
        leave_process_1()
        write_no_core_dumps()
        exit_quickly()
        if name in _COLLECT_NEVER:
            gc.disable()
        elif name not in _COLLECT_OFTEN:
            start_quickly()
    return run_command(lambda: int(import_module(f"rmb_peer.commands.{name.replace('-', '_')}").main(rest)))
