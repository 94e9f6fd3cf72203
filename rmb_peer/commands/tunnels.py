"""`rmb-peer tunnels`: runs the services, forwards and proxies of a site's settings. `tunnelling/` has the parts."""

import argparse
import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_USAGE,
    add_log_flags,
    add_redis_flag,
    complain,
    make_parser,
    redis_unreachable,
)
from rmb_peer.commands.shared.metrics_port import MetricsUnavailable, add_metrics_flag, serve_metrics
from rmb_peer.commands.shared.site import require_config
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.site_files import CONFIG_VARIABLE, log_retired, read_config_file
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.directory_owner import STAY_ROOT, author_of
from rmb_peer.store.url import normal_url

if TYPE_CHECKING:
    from rmb_peer.commands.tunnelling.entries import Entry
    from rmb_peer.commands.tunnelling.runner import Runner

PROG = "rmb-peer tunnels"

_EPILOG = """\
examples:
  rmb-peer tunnels

Put the tables at the end of the site's gateway.toml. Their keys are the flags of serve, forward, watch and proxy:
  [[serve]]
  command = "pg"
  tcp = "localhost:5432"      # or http = "http://localhost:8000", or program = ["./greet.sh"]
  allow = ["porto"]           # who may call it

  [[forward]]
  listen = 2222
  site = "porto"
  command = "ssh"

  [[watch]]
  directory = "/srv/scans"
  site = "porto"
  command = "scan.new"
  delete = true

  [proxy]
  listen = 7000

Paths are relative to that file's directory, and programs run there. An entry that fails is retried every second.
SIGHUP to this process or to the gateway reloads the tables in both: unchanged entries keep their connections, and an
invalid file changes nothing. `rmb-peer status` lists the entries.

exit codes:
  0  stopped by a signal; with --check, the settings are valid
  1  stopped by a second signal, or the Redis URL cannot be used
  2  wrong usage, or invalid settings
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer tunnels`."""
    parser = make_parser(PROG, "Run the services, forwards and proxies of a site's settings in one process.", _EPILOG)
    parser.add_argument("--check", action="store_true", help="only validate the settings, and list the entries")
    add_metrics_flag(parser)
    add_redis_flag(parser, replicas=True)
    add_log_flags(parser)
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer tunnels` and return its exit code; the help lists the codes."""
    arguments = build_parser().parse_args(argv)
    try:
        normal_url(arguments.redis)
    except ValueError as error:
        complain(PROG, redis_unreachable(arguments.redis, error))
        return EXIT_FAILED

    from rmb_peer.commands.tunnelling.runner import Runner
    from rmb_peer.runtime.logs import setup_logging
    from rmb_peer.runtime.processes.open_files import raise_open_files
    from rmb_peer.runtime.processes.server import run_tuned

    try:
        require_config(arguments)
        file = arguments.config.absolute()
        if arguments.check:
            for entry in _read(file):
                print(printable(entry.name))
            return EXIT_OK
        runner = Runner(arguments.redis, lambda: _read(file))
    except (BadRequest, ValueError) as error:
        complain(PROG, printable(str(error)))
        return EXIT_USAGE
    os.chdir(file.parent)
    os.environ[CONFIG_VARIABLE] = str(file)  # for programs that call other sites
    setup_logging(arguments.debug, arguments.log_format)
    log_retired(file)
    raise_open_files()
    run_tuned(_run(runner, arguments.metrics))
    return EXIT_FAILED if runner.aborted else EXIT_OK


def _read(file: Path) -> "list[Entry]":
    from rmb_peer.commands.run import from_environment
    from rmb_peer.commands.tunnelling.entries import allowed_by, read_entries
    from rmb_peer.gateway.configuration.config import config_of

    entries = read_entries(file)
    if author := author_of(file):
        raise BadRequest(
            f"the user {author.name} can change {file}, and could so run programs as root. Run this as "
            f"{author.name}, or set {STAY_ROOT}=1 if you trust that user with root's rights"
        )
    # `order` names a file that only the gateway's user may be able to read.
    settings = {name: value for name, value in read_config_file(file).items() if "order" not in name}
    groups = config_of([(str(file), settings), ("environment", from_environment())]).used_groups()
    for entry in entries:
        allowed_by(entry.table, groups)
    return entries


async def _run(runner: "Runner", metrics: tuple[str, int] | None) -> None:
    import asyncio

    from rmb_peer.runtime.concurrency.tasks import end_tasks
    from rmb_peer.runtime.processes.service_manager import report_ready, send_keepalives
    from rmb_peer.runtime.processes.signals import watch_signals

    watch_signals("tunnels", runner.stop, runner.reload, hurry=runner.abort)
    steps = [send_keepalives(), report_ready(runner.started), *([_export(runner, metrics)] if metrics else [])]
    tasks = [asyncio.create_task(step) for step in steps]
    try:
        await runner.run()
    finally:
        await end_tasks(tasks)


async def _export(runner: "Runner", address: tuple[str, int]) -> None:
    """Serve the metrics as soon as their port is free: during an upgrade, the previous process still has it."""
    import asyncio

    from rmb_peer.commands.tunnelling.runner import RETRY_S_MAX
    from rmb_peer.runtime.logs import event, get_logger

    level = logging.ERROR
    while True:
        try:
            async with serve_metrics(address, runner.metrics):
                await asyncio.Event().wait()
        except MetricsUnavailable as error:
            event(get_logger("tunnels"), level, "metrics are not served, retrying", reason=str(error))
        level = logging.DEBUG
        await asyncio.sleep(RETRY_S_MAX)
