"""Argument parsers that suggest subcommands, offer a short help, and keep secrets out of error messages."""

import sys
from argparse import SUPPRESS, Action, ArgumentError, ArgumentParser, Namespace, _StoreAction
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

_ONE_THING = frozenset(
    "--bucket --command --ending --file --for --group --key --kind --move-to --only --peer --requeue --revoke --site "  # noqa: SIM905
    "--source --store --stream --subject --tag --to --without".split()
)
"""The flags that name what a command works on. Somebody who repeats one expects both values to count."""

_COMMAND_FIRST = "write the command first, and its flags and arguments after it: {} COMMAND …"


class SuggestingParser(ArgumentParser):
    """A parser that suggests the closest subcommand for a mistyped one.

    Attributes:
        commands: names of the subcommands that the program dispatches before it calls this parser.
        completions: functions that complete the parsed arguments in place.
    """

    commands: Collection[str] = ()
    completions: Sequence[Callable[[Namespace], None]] = ()
    _given: Sequence[str] = ()
    _values: dict[Action, list[str]]

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse the command line. If the first argument is a misspelled subcommand, exit and suggest the right name."""
        self.suggest_command(args or (), self.commands)
        found: Namespace
        self._given = args or ()
        self._values = {}
        found, rest = super().parse_known_args(args, namespace)
        for complete in self.completions:
            complete(found)
        return found, rest

    def suggest_command(self, arguments: Sequence[str], commands: Collection[str]) -> None:
        """Exit with a usage error and a suggestion if the first argument is a misspelling of one of `commands`."""
        if arguments and not arguments[0].startswith("-"):
            self._suggest(arguments[0], commands)

    def _get_values(self, action: Action, arg_strings: list[str]) -> Any:
        # A class of actions would hide the values from argcomplete. Any other flag overrides, as wrappers expect.
        is_single = type(action) is _StoreAction and not _ONE_THING.isdisjoint(action.option_strings)
        if is_single and self._values.setdefault(action, arg_strings) != arg_strings:
            raise ArgumentError(action, "give it only once, or run one command for each value")
        return super()._get_values(action, arg_strings)

    def _check_value(self, action: Action, value: Any) -> None:
        # argparse has no public hook for an invalid choice.
        if action.choices and not action.option_strings and isinstance(value, str):
            self._suggest(value, list(action.choices))
            if value not in action.choices and _is_misplaced(self._given, list(action.choices)):
                self.error(_COMMAND_FIRST.format(self.prog))
        super()._check_value(action, value)

    def _suggest(self, word: str, commands: Collection[str]) -> None:
        if word in commands:
            return
        from difflib import get_close_matches

        if close := get_close_matches(word, commands, n=1):  # the word is not printed: it may be part of a secret
            self.error(f"unknown command; did you mean '{close[0]}'?")


class DiscreetParser(SuggestingParser):
    """An argument parser that keeps unrecognized words out of its error messages, and shows only their number.

    The words may be part of a secret mnemonic that was typed without quotes.
    """

    def parse_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse the arguments; exit with a usage error if any are unrecognized."""
        found: Namespace
        found, rest = self.parse_known_args(args, namespace)
        if rest:
            self.error(f"unrecognized arguments: {_shown(rest)}")
        return found


@contextmanager
def hinting_at_order(prog: str, arguments: Sequence[str], commands: Collection[str]) -> Iterator[None]:
    """Add a hint to a usage error if one of `commands` is among the arguments, but not the first."""
    try:
        yield
    except SystemExit as ended:
        if ended.code and _is_misplaced(arguments, commands):
            sys.stderr.write(f"{prog}: {_COMMAND_FIRST.format(prog)}\n")
        raise


def _is_misplaced(arguments: Sequence[str], commands: Collection[str]) -> bool:
    return any(word in commands for word in arguments[1:])


def add_help_flags(parser: ArgumentParser, usual: Sequence[str]) -> None:
    """Add `--help`, and `-h` for the description and the `usual` flags, to a parser with `add_help=False`."""
    text = "-h shows the commands and the usual options; --help shows everything"
    parser.add_argument("-h", "--help", action=_Help, nargs=0, const=usual, default=SUPPRESS, help=text)


class _Help(Action):
    def __call__(self, parser: ArgumentParser, _found: Namespace, _values: Any, flag: str | None = None) -> None:
        shown = parser
        if flag == "-h":
            more = f"`{parser.prog} --help` shows all options, and examples."
            shown = ArgumentParser(
                parser.prog,
                parser.usage,
                parser.description,
                more,
                formatter_class=parser.formatter_class,
                add_help=False,
            )
            for name in self.const:
                shown._add_action(parser._option_string_actions[name])
        shown.print_help()
        parser.exit()


def _shown(arguments: Sequence[str]) -> str:
    flags = [argument.partition("=")[0] for argument in arguments if argument.startswith("-")]
    words = len(arguments) - len(flags)
    if words:
        flags.append(f"{words} word{'s' if words > 1 else ''} (a value of several words needs quotes around it)")
    return ", ".join(flags)
