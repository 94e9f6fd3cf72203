"""Checks command lines in documents with the parsers of the programs."""

import os
import re
from argparse import ArgumentParser, _SubParsersAction
from collections.abc import Collection
from functools import cache
from importlib import import_module
from itertools import takewhile
from unittest.mock import patch

from relay.commands import COMMANDS as RELAY_COMMANDS
from relay.commands import module_of
from rmb_peer.commands import COMMANDS
from rmb_peer.px.cli import member_parser
from rmb_peer.remaphore import options

MODULES = {
    "rmb-peer": "rmb_peer.cli",
    "rmb-relay": "relay.cli",
    "px": "rmb_peer.px.cli",
    "remaphore": "rmb_peer.remaphore.cli",
    "rhio": "rmb_peer.commands.rhio",
}
"""Where the `main` of each program is."""

PROGRAMS = ("rmb-peer", "rmb-relay", "remaphore")
REMAPHORE = {"wait": options.WAIT, "lock": options.LOCK, "keys": options.KEYS, "check": options.CHECK}

_ENDS = ("--", "&&", "|", "||")
_WORD = re.compile("[a-z][a-z-]*")


def parser_of(words: list[str]) -> tuple[ArgumentParser, list[str]]:
    """The parser that a command line is for, and the words that are left for it."""
    program, *rest = words
    if program in ("px", "rhio"):
        return _build(MODULES[program]), rest
    if program == "rmb-relay":
        if rest and rest[0] in RELAY_COMMANDS:
            return _build(f"relay.commands.{module_of(rest[0])}"), rest[1:]
        return _build("relay.commands.run"), rest
    assert program == "rmb-peer", f"no program of ours: {program}"
    if rest and rest[0] in COMMANDS:
        return _build(f"rmb_peer.commands.{module_of(rest[0])}"), rest[1:]
    return _build("rmb_peer.commands.run"), rest


def check_command_line(words: list[str]) -> None:
    """Fail unless the program understands every word."""
    if words[0] == "remaphore":
        assert has_command(words), f"not understood: {' '.join(words)}"
        return
    parser, rest = parser_of(words)
    rest = ["0" * 64 if word == "HASH" else word for word in rest]  # a placeholder
    if "--" in rest:  # what follows is the command line of another program
        assert words[1] in ("serve", "exec") or words[1:4] in (
            ["service", "install", kind] for kind in ("serve", "worker")
        )
        assert rest[rest.index("--") + 1 :], "no program after --"
        rest = rest[: rest.index("--")]
    try:
        with (
            patch("rmb_peer.sdk.site_redis.read_config_file", return_value={}),
            patch("rmb_peer.gateway.configuration.config.read_config_file", return_value={}),
            patch("rmb_peer.commands.shared.command_line.check_site_database"),  # it would connect to Redis
            patch.dict(os.environ, {"RMB_CONFIG": "gateway.toml"} if words[1:2] in (["service"], ["bridge"]) else {}),
        ):
            parser.parse_args(rest)  # the files in the examples do not exist
    except SystemExit as error:
        raise AssertionError(f"not understood: {' '.join(words)}") from error


def has_command(words: list[str]) -> bool:
    """Whether the program has this subcommand and these flags; their values are not looked at."""
    ends = [words.index(word) for word in ("--", "&&") if word in words]
    words = words[: min(ends, default=len(words))]
    flags = {word for word in words if word.startswith("-") and word != "-"}
    if words[0] == "remaphore":
        offered = {flag.name for flag in REMAPHORE.get("".join(words[1:2]), options.MAIN)}
        return {flag.lstrip("-") for flag in flags} <= offered
    parser, rest = parser_of(words)
    if len(words) > 1 and rest == words[1:] and not rest[0].startswith("-"):
        return False  # no subcommand took the first word
    return flags <= _flags(parser)


def is_named_correctly(words: list[str]) -> bool:
    """Whether a command in a sentence has only subcommands, actions and flags that exist. It may be incomplete."""
    words = [word.strip("[]()").partition("=")[0] for word in takewhile(lambda word: word not in _ENDS, words)]
    if words[0] == "remaphore":
        return has_command(words)
    if words[1:] and _WORD.fullmatch(words[1]) and words[0] in PROGRAMS and words[1] not in subcommands(words[0]):
        return False
    parser, rest = _parser_for(*words[:2]), words[1:]
    if rest and words[0] in PROGRAMS and rest[0] in subcommands(words[0]):
        rest = rest[1:]
    while rest and _WORD.fullmatch(rest[0]) and (choices := _first_choices(parser)):
        if rest[0] not in choices:
            return False
        if not (isinstance(choices, dict) and isinstance(choices[rest[0]], ArgumentParser)):
            break
        parser, rest = choices[rest[0]], rest[1:]
    return {word for word in rest if re.fullmatch("--?[a-z][a-z0-9-]*", word)} <= _flags(parser)


def subcommands(program: str) -> Collection[str]:
    """The words that can follow the program's name."""
    return {"rmb-peer": COMMANDS, "rmb-relay": RELAY_COMMANDS}.get(program) or _first_choices(_parser_for(program))


def all_flags(*programs: str) -> set[str]:
    """The flags of these programs and of all their subcommands."""
    found = _flags(member_parser()) if "px" in programs else set()
    for program in programs:
        if program == "remaphore":
            found |= {f"--{flag.name}" for flags in (options.MAIN, *REMAPHORE.values()) for flag in flags}
        else:
            found = found.union(*(_flags(_parser_for(program, word)) for word in ("", *subcommands(program))))
    return found


@cache
def _parser_for(*words: str) -> ArgumentParser:
    return parser_of(list(words))[0]


def _first_choices(parser: ArgumentParser) -> Collection[str]:
    """The choices of the first positional argument; empty if it takes any word."""
    return next((action.choices or () for action in parser._actions if not action.option_strings), ())


def flags_of(words: list[str]) -> set[str]:
    """Every flag of a program, hidden ones excluded."""
    parser, _ = parser_of(words)
    shown = [action for action in parser._actions if action.help != "==SUPPRESS=="]
    return {flag for action in shown for flag in action.option_strings}


def _flags(parser: ArgumentParser) -> set[str]:
    """The flags of the parser and of all its subcommands."""
    found = set(parser._option_string_actions)
    for action in parser._actions:
        if isinstance(action, _SubParsersAction):
            found = found.union(*map(_flags, action.choices.values()))
    return found


def _build(module: str) -> ArgumentParser:
    parser = import_module(module).build_parser()
    assert isinstance(parser, ArgumentParser)
    return parser
