"""Exit codes, flags and output that the subcommands have in common."""

import signal
import sys
import threading
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter, _SubParsersAction
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Never

from rmb_peer.queues.database.redis_url import REDIS_DEFAULT, REDIS_VARIABLE
from rmb_peer.runtime.configuration.arguments import DiscreetParser, SuggestingParser
from rmb_peer.runtime.configuration.settings import flag_type
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.processes.signal_copies import without_copies
from rmb_peer.store.advice import UNKNOWN_REPLY_ADVICE, advice_if_full
from rmb_peer.store.errors import StoreCause, is_unknown_reply, store_cause
from rmb_peer.store.replica_setting import REPLICAS_HELP, read_replicas
from rmb_peer.store.url import public_url

EXIT_OK = 0
EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_TIMEOUT = 3

CONFIG_HELP = "the site's directory or configuration file; also RMB_CONFIG (default: . or ./rmb-gateway, if it is one)"


def make_parser(prog: str, description: str, epilog: str) -> ArgumentParser:
    """Create a subcommand's parser. Its help preserves the epilog's line breaks.

    Its errors do not print unrecognized words, which may be part of a mnemonic.
    """
    return DiscreetParser(
        prog=prog,
        description=description,
        epilog=epilog,
        formatter_class=RawDescriptionHelpFormatter,
        allow_abbrev=False,  # an abbreviation that works today becomes ambiguous with the next flag
    )


def add_action(actions: "_SubParsersAction[ArgumentParser]", name: str, text: str, epilog: str) -> ArgumentParser:
    """Add an action such as `list` to a subcommand, and return its parser.

    Args:
        actions: the result of `add_subparsers`.
        name: the action's name.
        text: one line of help.
        epilog: the subcommand's epilog, from which the action's examples and the exit codes are copied.
    """
    parts = epilog.split("\n\n")
    examples = [line for line in parts[0].splitlines()[1:] if name in line.split()]
    codes = next(part for part in parts if part.startswith("exit codes"))
    return actions.add_parser(
        name,
        help=text,
        description=text[0].upper() + text[1:] + ".",
        epilog="\n".join(["examples:", *examples, "", codes]),
        formatter_class=RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )


def add_config_flag(parser: ArgumentParser, complete: Callable[[Namespace], None] = lambda _: None) -> None:
    """Add `--config` unless the parser has it, and have `complete` fill in the parsed arguments from the site.

    A `ValueError` or `BadRequest` from `complete` is reported as wrong usage.
    """

    def complete_or_exit(arguments: Namespace) -> None:
        from rmb_peer.protocol.errors import BadRequest

        try:
            complete(arguments)
        except (ValueError, BadRequest) as error:
            complain(parser.prog, printable(str(error)))
            parser.exit(EXIT_USAGE)

    if "--config" not in parser._option_string_actions:
        parser.add_argument("--config", type=lambda text: text or None, metavar="PATH", help=CONFIG_HELP)
    if isinstance(parser, SuggestingParser):
        parser.completions = (*parser.completions, complete_or_exit)


def add_redis_flag(parser: ArgumentParser, *, replicas: bool = False, is_administrative: bool = False) -> None:
    """Add `-r/--redis` (spec rmb 8.1) and `--config`. After parsing, `redis` is the URL that they select.

    `replicas` also adds `--redis-replicas`, for a command that sends or receives messages. `is_administrative` is for a
    command that an application's login may not run; see `drop_application_url`.
    """
    parser.add_argument(
        "-r",
        "--redis",
        metavar="URL",
        help=f"Redis or Valkey that the gateway uses; also the variable {REDIS_VARIABLE} (default: that of the site, "
        f"else {REDIS_DEFAULT})",
    )
    if replicas:
        parser.add_argument("--redis-replicas", type=flag_type(read_replicas), metavar="N", help=REPLICAS_HELP)
    add_config_flag(parser, lambda arguments: select_redis(parser.prog, arguments, is_administrative))


def select_redis(prog: str, arguments: Namespace, is_administrative: bool = False) -> None:
    """Set `redis` to the URL that the flags select, and `is_redis_guessed` if no flag, variable or site gave it.

    `site_file` is the site's configuration file, if that gave it. `given_redis` keeps the value of the flag.

    Raises:
        ValueError, BadRequest: the site's settings are unusable, or name the database of another site.
    """
    from rmb_peer.commands.shared.application_url import drop_application_url
    from rmb_peer.sdk.site_redis import GuessedUrl, redis_and_site

    if is_administrative:
        drop_application_url(arguments.config)
    url, site = redis_and_site(arguments.redis, arguments.config, getattr(arguments, "redis_replicas", None))
    arguments.given_redis = arguments.redis
    arguments.is_redis_guessed = isinstance(url, GuessedUrl)
    arguments.redis = url
    arguments.site_file = site
    if site and not isinstance(getattr(arguments, "data", None), Path):  # --data DIR replaces the site's Redis
        check_site_database(prog, url, site)


def check_site_database(prog: str, url: str, site: Path) -> None:
    """Warn, or raise `ValueError`, if the database at `url` is not that of the site with this configuration file."""
    from rmb_peer.sdk.site_redis import EmbeddedUrl

    if isinstance(url, EmbeddedUrl) and url.startswith("unix:") and url.data.parent == site.parent.absolute():
        return  # it is in the site's own directory
    from rmb_peer.commands.shared.foreign_database import foreign_database

    if warning := foreign_database(url, site):
        complain(prog, printable(warning))


def add_log_flags(parser: ArgumentParser) -> None:
    """Add `-d/--debug` (spec rmb 8.1) and `--log-format`."""
    parser.add_argument(
        "-d", "--debug", action="count", default=0, help="log every step of every message; -dd logs more"
    )
    parser.add_argument(
        "--log-format",
        choices=("auto", "json", "text"),
        default="auto",
        help="format of the log lines on standard error; auto: text on a terminal, else one JSON object per line",
    )


def redis_unreachable(url: str, reason: object) -> str:
    """Return the error message for a Redis that cannot be used, without the URL's password."""
    from rmb_peer.sdk.site_redis import EmbeddedUrl, GuessedUrl

    why = printable(str(reason)).rstrip(".")
    if advice := advice_if_full(why):
        return f"cannot use Redis at {public_url(url)}: {why}. {advice.capitalize()}"
    if store_cause(why) is StoreCause.NO_PERMISSION:
        return (
            f"cannot use Redis at {public_url(url)}: {why}. This login lacks a right: run the command as the gateway's "
            "user, without an application's login in RMB_REDIS or --redis"
        )
    if is_unknown_reply(why):
        return f"cannot use Redis at {public_url(url)}: {why}. {UNKNOWN_REPLY_ADVICE.capitalize()}"
    if isinstance(url, EmbeddedUrl):
        return (
            f"cannot use the embedded Redis at {public_url(url)}: {why}. Is the gateway running? That Redis runs only "
            "with it: start `rmb-peer` with the same configuration"
        )
    other = ", or with --redis embedded in that gateway's directory" if isinstance(url, GuessedUrl) else ""
    return f"cannot use Redis at {public_url(url)}: {why}. Give the gateway's Redis with --redis URL{other}"


def complain(prog: str, text: str) -> None:
    """Print `PROG: TEXT` to standard error."""
    print(f"{prog}: {without_wire_prefix(text)}", file=sys.stderr)


def print_fields(fields: dict[str, str]) -> None:
    """Print one `name value` line per field, with bold names on a terminal."""
    if not sys.stdout.isatty():
        for name, value in fields.items():
            print(f"{name + ':':21} {value}")
        return
    from rich.console import Console
    from rich.text import Text

    for name, value in fields.items():  # no table: a wrapped key could not be copied
        Console().print(Text.assemble((f"{name:21} ", "bold"), value), soft_wrap=True)


def exit_on_sigterm() -> None:
    """Make SIGTERM raise SystemExit(143), so that cleanup code runs as it does for Ctrl-C.

    Does nothing outside the main thread, where signals are not delivered. Code in an event loop uses
    `cancelled_by_sigterm` instead, because the exception could interrupt any callback halfway.
    """
    if threading.current_thread() is not threading.main_thread():
        return

    def unwind(number: int, _frame: FrameType | None) -> Never:
        raise SystemExit(128 + number)

    signal.signal(signal.SIGTERM, without_copies(signal.SIGTERM, unwind))


@contextmanager
def cancelled_by_sigterm(on_signal: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Make SIGTERM and SIGHUP cancel the current task, as Ctrl-C does, and raise SystemExit once it has cleaned up."""
    import asyncio

    work = asyncio.current_task()
    received = 0

    def terminate(number: int) -> None:
        nonlocal received
        if number == signal.SIGHUP and received:  # the terminal and the shell each send one
            return
        received = number
        on_signal()
        assert work is not None
        work.cancel()

    if threading.current_thread() is threading.main_thread():
        on_sigterm = without_copies(signal.SIGTERM, terminate)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, on_sigterm, signal.SIGTERM)
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup
            asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, terminate, signal.SIGHUP)
    try:
        yield
    except asyncio.CancelledError:
        if received:
            raise SystemExit(128 + received) from None
        raise
