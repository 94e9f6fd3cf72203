"""`rmb-peer completion`: tab completion for bash, zsh and fish."""

import argparse
import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any

import argcomplete
from argcomplete.completers import BaseCompleter, FilesCompleter

from rmb_peer.commands import COMMANDS
from rmb_peer.commands.shared.command_line import EXIT_OK, make_parser
from rmb_peer.runtime.display.printable import printable

PROG = "rmb-peer completion"
ANSWER_S_MAX = 1.0
"""Timeout in seconds for reading completion candidates from Redis, and for a site's list of commands."""

_PLAIN_WORD = re.compile(r"\w[\w.,:/@+-]*")
"""A word that no shell expands or runs. Other names, which other sites choose, are not offered."""

WORDS = "words"
"""The hidden subcommand that the shell calls, with the command line in the variables of `argcomplete`."""

_FUNCTION = "_rmb_peer_words"
_POSIX_FUNCTION = f"{_FUNCTION}() {{ rmb-peer completion {WORDS}; }}"
_FUNCTIONS = {
    "bash": _POSIX_FUNCTION,
    "zsh": _POSIX_FUNCTION,
    "fish": f"function {_FUNCTION}; rmb-peer completion {WORDS}; end",
}
"""What each shell runs to complete a word. By default `argcomplete` runs the bare program, which starts a gateway."""

_EPILOG = """\
examples:
  echo 'source <(rmb-peer completion bash)' >> ~/.bashrc
  echo 'source <(rmb-peer completion zsh)' >> ~/.zshrc           after compinit
  echo 'rmb-peer completion fish | source' >> ~/.config/fish/config.fish

Completes commands, flags and their values; for `rmb-peer call` also sites, from the gateway's Redis, and the commands
that the site offers you. If it does not list them within a second, previously called commands are offered.

exit codes:
  0  printed
  2  wrong usage
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer completion`."""
    parser = make_parser(PROG, "Print a shell completion script for rmb-peer.", _EPILOG)
    parser.add_argument("shell", choices=_FUNCTIONS, help="the shell that reads the script")
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer completion` and return its exit code; the help lists the codes."""
    if argv == [WORDS]:
        parser = _parser_for(os.environ.get("COMP_LINE", ""))
        argcomplete.autocomplete(
            parser, always_complete_options=False, exit_method=sys.exit, default_completer=_Values()
        )
        return EXIT_OK
    shell = build_parser().parse_args(argv).shell
    print(argcomplete.shellcode(["rmb-peer"], shell=shell, argcomplete_script=_FUNCTION))
    print(_FUNCTIONS[shell])
    return EXIT_OK


def _parser_for(line: str) -> argparse.ArgumentParser:
    """Build a parser that knows the names of all commands, and the arguments of the one in `line`."""
    first = "".join(line.split()[1:2])
    if first.startswith("-"):
        return argparse.ArgumentParser(parents=[_parser_of("run")], add_help=False)
    parser = argparse.ArgumentParser(add_help=False)
    commands = parser.add_subparsers()
    for name, text in COMMANDS.items():
        commands.add_parser(name, help=text, parents=[_parser_of(name)] if name == first else [], add_help=False)
    return parser


def _parser_of(command: str) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = import_module(f"rmb_peer.commands.{command.replace('-', '_')}").build_parser()
    return parser


class _Values(BaseCompleter):
    """Completes the site and the command of a request, and takes any other value for a file."""

    def __call__(self, *, prefix: str, action: argparse.Action, parser: Any, parsed_args: argparse.Namespace) -> Any:
        is_request = parser.prog.split()[-1] in ("call", "send", "commands")
        if not is_request or action.dest not in ("site", "twin", "command"):
            return FilesCompleter()(prefix)
        sites = [str(site) for site in parsed_args.twin or ()] if action.dest == "command" else []
        found = _call_candidates(parsed_args, sites, prefix)
        return {word: printable(text) for word, text in found if _PLAIN_WORD.fullmatch(word)}


def _call_candidates(arguments: argparse.Namespace, sites: list[str], current: str) -> Iterator[tuple[str, str]]:
    """Yield tab completions for `rmb-peer call`, as (word, description) pairs.

    Without `sites`, the words are site names and recently called twin ids in the gateway's Redis. Otherwise they are
    the commands that the site lists, or else recently called ones.
    """
    from rmb_peer.inspection.recent_calls import RecentCalls, read_asked
    from rmb_peer.sdk.site_redis import site_redis
    from rmb_peer.store.library import AWAY, open_synchronous_redis

    asked = RecentCalls()
    with suppress(ValueError, *AWAY):
        url = site_redis(arguments.redis, arguments.config)
        with open_synchronous_redis(url, answer_s_max=ANSWER_S_MAX) as redis:
            asked = read_asked(redis)
    if sites:
        offered = _site_commands(url, sites[0]) if asked.has_run and len(sites) == 1 else {}
        recent = [name for site in sites for name in asked.commands_for(asked.twin_of(site))]
        yield from (offered or dict.fromkeys([*recent, "rmb.version"], "")).items()
        return
    several = current[: current.rfind(",") + 1]
    texts = {twin: ", ".join(names) for twin, names in asked.twins.items()}
    if asked.own_twin:
        texts.setdefault(asked.own_twin, "this gateway")
    for twin, name in asked.names.items():
        yield several + name, f"twin {twin}"
    for twin, text in texts.items():
        if twin not in asked.names or current[len(several) :].isdecimal():
            yield several + twin, text


def _site_commands(url: str, site: str) -> dict[str, str]:
    """Ask a site for its commands and their descriptions. Return none if it gives no list within `ANSWER_S_MAX`."""
    from rmb_peer.sdk.errors import RmbSdkError
    from rmb_peer.sdk.sync import SyncClient

    with suppress(ValueError, RmbSdkError), SyncClient(url) as client:
        listed = client.commands(int(site) if site.isdecimal() else site, timeout_s=ANSWER_S_MAX)
        return {one.command: one.description or "" for one in listed.commands}
    return {}
