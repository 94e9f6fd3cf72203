"""`rmb-peer completion`: tab completion for bash, zsh and fish."""

import argparse
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib import import_module
from itertools import pairwise

from rmb_peer.commands import COMMANDS
from rmb_peer.commands.shared.command_line import EXIT_OK, make_parser
from rmb_peer.runtime.display.printable import printable

PROG = "rmb-peer completion"
ANSWER_S_MAX = 1.0
"""Timeout in seconds for reading completion candidates from Redis, and for a site's list of commands."""

_PLAIN_WORD = re.compile(r"\w[\w.,:/@+-]*")
"""A word that no shell expands or runs. Other names are not offered, because bash inserts completions unquoted."""

WORDS = "words"
"""Name of the hidden subcommand that the shell's tab completion scripts call: `completion words INDEX WORD...`.

It completes the word at position INDEX of the command line.
"""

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

SCRIPTS = {
    "bash": """\
_rmb_peer() {
  local line=${COMP_LINE:0:COMP_POINT} words
  read -ra words <<< "$line"  # bash's own words also end at : and =
  [[ $line == *[[:space:]] ]] && words+=("")
  local last=$((${#words[@]} - 1)) IFS=$'\\n'
  local kept=$((${#words[last]} - ${#2}))  # the text before such a character is not replaced
  COMPREPLY=($(rmb-peer completion words $((last - 1)) "${words[@]:1}" 2>/dev/null |
    cut -f 1 | cut -c $((kept > 0 ? kept + 1 : 1))-))
}
complete -o default -F _rmb_peer rmb-peer
""",
    "zsh": """\
#compdef rmb-peer
_rmb_peer() {
  local -a found names shown
  found=("${(@f)$(rmb-peer completion words "$((CURRENT - 2))" "${(@)words[2,-1]}" 2>/dev/null)}")
  found=("${(@)found:#}")
  (( $#found )) || { _files; return }
  names=("${(@)found%%$'\\t'*}")
  shown=("${(@)found/$'\\t'/  }")
  compadd -U -l -d shown -a names
}
compdef _rmb_peer rmb-peer
""",
    "fish": """\
function __rmb_peer
  set -l words (commandline -opc) (commandline -ct)
  set -l found (rmb-peer completion words (math (count $words) - 2) $words[2..-1] 2>/dev/null)
  if set -q found[1]
    printf '%s\\n' $found
  else
    __fish_complete_path (commandline -ct)
  end
end
complete -c rmb-peer -f -a '(__rmb_peer)'
""",
}


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-peer completion`."""
    parser = make_parser(PROG, "Print a shell completion script for rmb-peer.", _EPILOG)
    parser.add_argument("shell", choices=SCRIPTS, help="the shell that reads the script")
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-peer completion` and return its exit code; the help lists the codes."""
    if argv[:1] == [WORDS] and len(argv) > 1 and argv[1].isdecimal():
        index = int(argv[1])
        words = argv[2:]
        for name, text in candidates(words[:index], words[index] if index < len(words) else ""):
            print(f"{name}\t{text}" if text else name)
        return EXIT_OK
    print(SCRIPTS[build_parser().parse_args(argv).shell], end="")
    return EXIT_OK


def candidates(before: Sequence[str], current: str) -> list[tuple[str, str]]:
    """Return the completions of the current word, each with a short description.

    Args:
        before: the words between the program's name and the current one.
        current: the part of the word typed so far.
    """
    return [(name, text) for name, text in _offered(before, current) if name.startswith(current)]


def _offered(before: Sequence[str], current: str) -> Iterator[tuple[str, str]]:
    name, *rest = [*before, ""]
    if name in COMMANDS:
        parser: argparse.ArgumentParser = import_module(f"rmb_peer.commands.{name.replace('-', '_')}").build_parser()
    else:
        if not before:
            yield from COMMANDS.items()
        parser = import_module("rmb_peer.commands.run").build_parser()
        rest = [*before, ""]
    flag, given, parser = _read(parser, rest[:-1])
    if flag is not None:
        yield from ((str(choice), "") for choice in flag.choices or ())
        return
    if current.startswith("-"):
        for action in parser._actions:
            if action.help != argparse.SUPPRESS:
                yield from ((option, _one_line(action)) for option in action.option_strings)
        return
    if (name in ("call", "send") and len(given) < 2) or (name == "commands" and not given):
        found = _call_candidates(before, given, current)
        yield from ((word, printable(text)) for word, text in found if _PLAIN_WORD.fullmatch(word))
        return
    places = [action for action in parser._actions if not action.option_strings]
    if len(given) < len(places):
        yield from ((str(choice), "") for choice in places[len(given)].choices or ())


def _read(
    parser: argparse.ArgumentParser, words: Sequence[str]
) -> tuple[argparse.Action | None, list[str], argparse.ArgumentParser]:
    """Scan the command-line `words` typed so far, to find out what tab completion should offer next.

    Return the flag that still needs its value (or None), the positional arguments, and the parser of the subcommand
    that the words select.
    """
    flag: argparse.Action | None = None
    given: list[str] = []
    for word in words:
        if flag is not None:
            flag = None
        elif word.startswith("-") and word != "-":
            action = parser._option_string_actions.get(word)
            flag = action if action is not None and action.nargs != 0 else None
        else:
            given.append(word)
            for action in parser._actions:
                if isinstance(action, argparse._SubParsersAction) and word in action.choices:
                    parser = action.choices[word]
                    given = []
    return flag, given, parser


def _call_candidates(before: Sequence[str], given: Sequence[str], current: str) -> Iterator[tuple[str, str]]:
    """Yield tab completions for `rmb-peer call`, as (word, description) pairs.

    `given` holds the positional arguments typed so far. If it is empty, the words are site names and recently called
    twin ids in the gateway's Redis. Otherwise they are the commands that the site lists, or else recently called ones.
    """
    from rmb_peer.inspection.recent_calls import RecentCalls, read_asked
    from rmb_peer.sdk.site_redis import site_redis
    from rmb_peer.store.library import AWAY, open_synchronous_redis

    words = [part for word in before for part in word.split("=", 1 if word.startswith("--") else 0)]
    named = [after for flag, after in pairwise(words) if flag in ("-r", "--redis")]
    asked = RecentCalls()
    with suppress(ValueError, *AWAY):
        url = site_redis(named[-1] if named else None, dict(pairwise(words)).get("--config"))
        with open_synchronous_redis(url, answer_s_max=ANSWER_S_MAX) as redis:
            asked = read_asked(redis)
    if given:
        sites = given[0].split(",")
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


def _one_line(action: argparse.Action) -> str:
    text = (action.help or "").replace("%%", "%")
    return "" if "%(" in text else " ".join(text.split())
