"""Checks command lines in documents with the parsers of the programs."""

import os
from argparse import ArgumentParser, _SubParsersAction
from importlib import import_module
from unittest.mock import patch

from relay.commands import COMMANDS as RELAY_COMMANDS
from relay.commands import module_of
from rmb_peer.commands import COMMANDS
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
            patch.dict(os.environ, {"RMB_CONFIG": "gateway.toml"} if words[1:2] == ["service"] else {}),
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
