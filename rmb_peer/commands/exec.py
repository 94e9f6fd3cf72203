"""`rmb-peer exec`: replaces itself with a program whose `RMB_REDIS` leads to the site."""

import argparse
import os
import signal
from pathlib import Path

from rmb_peer.commands.shared.command_line import EXIT_USAGE, check_site_database, complain, make_parser
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.database.redis_url import REDIS_VARIABLE
from rmb_peer.runtime.configuration.setting_values import variable
from rmb_peer.runtime.configuration.site_files import CONFIG_VARIABLE, config_above, named_config, nearby_config
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.processes.executable import obstacle
from rmb_peer.sdk.site_redis import configured_redis, site_redis
from rmb_peer.store.url import normal_url, public_url

PROG = "rmb-peer exec"
EXIT_NOT_EXECUTABLE = 126
EXIT_NOT_FOUND = 127

_EPILOG = """\
examples:
  rmb-peer exec -- python3 -c 'import os; print(os.environ["RMB_REDIS"])'
  rmb-peer exec --config rmb-gateway -- python3 --version

The program gets the site's Redis in RMB_REDIS, which the SDK and the libraries read, and its file in RMB_CONFIG. It has
the same rights as the gateway. For another user or a container, create a login with `rmb-peer app add` instead.

exit codes:
  2    wrong usage, or no site was found
  126  the program cannot be executed
  127  the program was not found
  any other code is the program's
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer exec`."""
    parser = make_parser(PROG, "Run a program that calls or serves through this site's gateway.", _EPILOG)
    text = "the site's directory or configuration file; also RMB_CONFIG (default: the nearest site, here or above)"
    parser.add_argument("--config", metavar="PATH", help=text)
    parser.add_argument("command", nargs=argparse.REMAINDER, metavar="-- COMMAND", help="the program and its arguments")
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer exec`. Return an exit code only if the program has not started; the help lists the codes."""
    parser = build_parser()
    arguments = parser.parse_args(argv)
    command = arguments.command[1:] if arguments.command[:1] == ["--"] else arguments.command
    if not command or not command[0]:
        parser.error("name the program after --, as in: rmb-peer exec -- node app.mjs")
    try:
        site = named_config(arguments.config) or nearby_config() or config_above()
        if site is None:
            raise ValueError("no site here or in a parent directory: name it with --config, or run `rmb-peer join`")
        url = _redis_of(site)
    except (ValueError, BadRequest) as error:
        complain(PROG, printable(str(error)))
        return EXIT_USAGE
    return _replace_process(command, {**os.environ, REDIS_VARIABLE: url, CONFIG_VARIABLE: str(site.absolute())})


def _redis_of(site: Path) -> str:
    """Return the URL of the site's Redis. `RMB_REDIS` stays if it names the same server, or if the site names none."""
    own = configured_redis(site)
    given = variable(REDIS_VARIABLE)
    if own is None or (given and public_url(given) == public_url(own)):
        return normal_url(site_redis(config=site))
    check_site_database(PROG, own, site)
    return normal_url(own)


def _replace_process(command: list[str], environment: dict[str, str]) -> int:
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the program would inherit that
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, environment)  # noqa: S606 - the user's own command
    except OSError as error:
        reason = obstacle(command[0])
        complain(PROG, printable(f"cannot run {command[0]}: {reason or error.strerror}"))
        return EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) and not reason else EXIT_NOT_EXECUTABLE
