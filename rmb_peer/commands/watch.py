"""`rmb-peer watch`: sends each finished file of a folder to another site. `folders/` does the work."""

import argparse
from contextlib import closing
from typing import TYPE_CHECKING

from rmb_peer.commands.shared.command_line import (
    EXIT_FAILED,
    EXIT_OK,
    EXIT_TIMEOUT,
    add_log_flags,
    add_redis_flag,
    complain,
    make_parser,
    redis_unreachable,
)
from rmb_peer.commands.shared.request_arguments import served_command, sites_or_group
from rmb_peer.runtime.configuration.quantities import read_duration
from rmb_peer.runtime.configuration.settings import flag_type, path_type
from rmb_peer.runtime.display.printable import printable

if TYPE_CHECKING:
    from rmb_peer.folders.watcher import Watcher
    from rmb_peer.sdk.client import Client

PROG = "rmb-peer watch"

SETTLE_S_DEFAULT = 30.0
SETTLE_S_MAX = 86400.0

_EPILOG = f"""\
examples:
  rmb-peer watch scans/ lisbon scan.new --delete
  rmb-peer watch scans/ lisbon scan.new --move-to scans/sent --ignore '*.log'
  rmb-peer watch reports/ lisbon report.new --delete --once --settle 5

At the other site, `rmb-peer serve scan.new --store inbox/` stores the files.

A file is sent once it has stayed the same for --settle, or ten times as long if it is empty, and is closed. It leaves
the folder when the local gateway has accepted it, and then waits there for up to 30 days. Subdirectories are included.
Never sent: links, names that begin with a dot or ~, *.tmp, *.part, *.partial, *.filepart, *.crdownload, Thumbs.db and
desktop.ini. `rmb-peer status` counts what waits, and `rmb-peer where NAME` finds a file that has left.

exit codes:
  {EXIT_OK}  stopped by a signal; with --once, all files were accepted
  {EXIT_FAILED}  a directory or the Redis URL cannot be used; with --once, a file cannot be sent
  2  wrong usage
  {EXIT_TIMEOUT}  with --once: some files still wait
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer watch`."""
    parser = make_parser(PROG, "Send each finished file of a folder to another site.", _EPILOG)
    parser.add_argument("directory", metavar="DIR", type=path_type, help="the folder")
    parser.add_argument("site", metavar="SITE", type=_site, help="the site's name or twin id, or a group")
    parser.add_argument("command", metavar="COMMAND", type=served_command, help="the command that gets the files")
    parser.add_argument("--delete", action="store_true", help="delete each file once it is accepted")
    parser.add_argument("--move-to", metavar="DIR", type=path_type, help="move it into this directory instead")
    parser.add_argument(
        "--settle",
        metavar="SECONDS",
        type=flag_type(read_duration, 0, SETTLE_S_MAX),
        default=SETTLE_S_DEFAULT,
        help=f"how long a file must stay the same: more than its writer's longest pause (default {SETTLE_S_DEFAULT:g})",
    )
    parser.add_argument(
        "--ignore", metavar="GLOB", action="append", default=[], help="never send these names; may be repeated"
    )
    parser.add_argument("--once", action="store_true", help="send the files that are there now, and exit")
    add_redis_flag(parser, replicas=True)
    add_log_flags(parser)
    return parser


def parse_arguments(argv: list[str], parser: argparse.ArgumentParser | None = None) -> argparse.Namespace:
    """Return the flags. Exit on wrong usage."""
    parser = parser or build_parser()
    arguments = parser.parse_args(argv)
    if arguments.delete == (arguments.move_to is not None):
        parser.error("say what becomes of a sent file: give either --delete or --move-to")
    if arguments.move_to is not None and arguments.directory.resolve().is_relative_to(arguments.move_to.resolve()):
        parser.error("--move-to must not be the folder or have it inside, or its files could be sent again")
    return arguments


def main(argv: list[str]) -> int:
    """Run `rmb-peer watch` and return its exit code; the help lists the codes."""
    arguments = parse_arguments(argv)
    import asyncio

    from rmb_peer.folders.archive import trouble_text
    from rmb_peer.runtime.logs import setup_logging
    from rmb_peer.runtime.processes.server import run_until_signalled

    setup_logging(arguments.debug, arguments.log_format)
    try:
        server = WatchServer(arguments)
    except ValueError as error:
        complain(PROG, redis_unreachable(arguments.redis, error))
        return EXIT_FAILED
    try:
        with closing(server.watcher):
            server.watcher.start()
            if arguments.once:
                return asyncio.run(_once(server.watcher, server.client))
            run_until_signalled(lambda: server, "watch", ready=lambda _: server.started)
    except OSError as error:
        complain(PROG, printable(trouble_text(error)))
        return EXIT_FAILED
    return EXIT_OK


class WatchServer:
    """The watcher for the result of `parse_arguments`, with its client and its reports. Start the watcher first."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        import asyncio

        from rmb_peer.folders.archive import Archive
        from rmb_peer.folders.names import Ignored
        from rmb_peer.folders.spool import Spool
        from rmb_peer.folders.watcher import Route, Watcher
        from rmb_peer.sdk.client import Client

        self._url, self._root = arguments.redis, arguments.directory.absolute()
        spool = Spool(self._root, arguments.move_to and Archive(arguments.move_to.absolute()))
        route = Route(arguments.site, arguments.command, arguments.settle, Ignored(arguments.ignore))
        self.client = Client(self._url)
        self.watcher = Watcher(spool, route, self.client)
        self.stop = self.watcher.stop
        self.started = asyncio.Event()

    async def run(self) -> None:
        """Send until `stop` is called."""
        import logging

        from rmb_peer.folders.reporter import reporting
        from rmb_peer.runtime.logs import event, get_logger

        async with self.client, reporting(self._url, f"watch {self._root}", self.watcher.report):
            event(get_logger("watch"), logging.INFO, "watching", directory=str(self._root))
            self.started.set()
            await self.watcher.run()


async def _once(watcher: "Watcher", client: "Client") -> int:
    from rmb_peer.runtime.display.progress import progress
    from rmb_peer.runtime.processes.signals import watch_signals

    watch_signals("watch", watcher.stop)
    async with client:
        files = await watcher.present()
        with progress("sending", len(files), bool(files), counts_items=True) as advance:
            await watcher.run_once(files, advance)
    report = watcher.report()
    if report.failure:
        complain(PROG, printable(report.failure))
        return EXIT_FAILED
    if report.waiting:
        why = watcher.delay or "they are new, still change, or are open for writing"
        complain(PROG, printable(f"files that still wait: {report.waiting}; {why}"))
    return EXIT_TIMEOUT if report.waiting else EXIT_OK


def _site(text: str) -> int | str:
    if len(sites := sites_or_group(text)) != 1:
        raise argparse.ArgumentTypeError("give one site, or a group")
    return sites[0]
