"""Turns each table into a command line for the parser of its command, such as `serve`, whose flags are its keys."""

import hashlib
import re
from argparse import Action, ArgumentTypeError, BooleanOptionalAction, Namespace
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from itertools import combinations
from pathlib import Path
from typing import Any, Never

from rmb_peer.commands import forward, proxy, serve, watch
from rmb_peer.commands.shared.metrics_port import listen_address
from rmb_peer.gateway.configuration.settings import OF_OTHER_COMMANDS, SETTINGS, read_groups
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.groups import Groups
from rmb_peer.protocol.live_sets import LiveSet
from rmb_peer.runtime.configuration.setting_values import plain, setting_name, several, switch
from rmb_peer.runtime.configuration.site_files import read_config_file, read_tunnel_tables
from rmb_peer.runtime.configuration.tunnel_tables import FORWARD, PROXY, SERVE, WATCH, Table
from rmb_peer.runtime.network.address import address_text
from rmb_peer.runtime.tunnel_reports import Outline

_PARSERS = {
    SERVE: serve.build_parser,
    FORWARD: forward.build_parser,
    PROXY: proxy.build_parser,
    WATCH: watch.build_parser,
}
_OF_PROCESS = ("metrics", "redis", "redis-replicas", "config", "debug", "log-format")
_NO_KEYS = ("help", "stdio", "once", *_OF_PROCESS)
_OF_SERVE = ("allow", "program")
_RULES = ("allow", "deny", "own-sites", "group")
_FLAG = re.compile(r"(?:argument )?--([a-z][a-z-]*)")


@dataclass(frozen=True, slots=True)
class Entry:
    """A valid table. Equal entries run the same server, whatever their line, spelling, `allow` or `description`.

    Attributes:
        name: unique in its file, such as `serve pg` or `forward 15432`.
        arguments: the parsed flags, without a Redis URL. Paths are relative to the file's directory.
        program: the program of a `[[serve]]` table, if it has one.
        allow: who may call it, with the members of the file's groups in their place.
        description: that of a service. It is not in `arguments`.
        rules: the file's general access rules, as text for the digest.
    """

    name: str
    arguments: Namespace
    program: list[str]
    table: Table = field(compare=False)
    allow: tuple[str, ...] = field(default=(), compare=False)
    description: str = field(default="", compare=False)
    rules: str = field(default="", compare=False)


def read_entries(path: Path) -> list[Entry]:
    """Read and validate the tables of a settings file. Files and ports that they name are not tried.

    Raises:
        BadRequest: the file is unreadable or invalid; the message names the line.
    """
    tables = read_tunnel_tables(path, (*SETTINGS, *OF_OTHER_COMMANDS, "bridge"))
    settings = {setting_name(name): value for name, value in read_config_file(path).items()}
    entries = [*map(_entry, tables)]
    for first, second in combinations((entry for entry in entries if entry.table.kind == WATCH), 2):
        if first.name == second.name:
            raise second.table.error(f"directory: the table in line {first.table.line} already watches it", "directory")
    for first, second in combinations((entry for entry in entries if entry.table.kind in (FORWARD, PROXY)), 2):
        if _overlap(first.arguments.listen, second.arguments.listen):
            raise second.table.error(f"listen: the table in line {first.table.line} already uses this port", "listen")
    rules = ascii([settings.get(name) for name in _RULES])
    try:
        groups = Groups(read_groups(settings.get("group", ())), live=LiveSet)
    except (TypeError, ValueError):
        raise BadRequest(f"{path}: group must be {SETTINGS['group'].kind.expected}") from None
    return [replace(entry, allow=allowed_by(entry.table, groups), rules=rules) for entry in entries]


def allowed_by(table: Table, groups: Groups) -> tuple[str, ...]:
    """Return a table's `allow` with each local group replaced by its members, or raise `BadRequest`."""
    try:
        members = groups.members([word for word in table.allow if word != "*"], "allow")
    except BadRequest as error:
        raise table.error(str(error), "allow") from None
    return tuple(sorted({*map(str, members), *{"*"}.intersection(table.allow)}))


def outline_of(entries: Sequence[Entry]) -> Outline:
    """Return what the gateway needs of a file's entries."""
    texts = sorted(ascii((one.name, one.allow, one.rules, sorted(one.table.values.items()))) for one in entries)
    sites = {entry.arguments.site for entry in entries if entry.table.kind == FORWARD}
    proxied = {entry.arguments.to[0] for entry in entries if entry.table.kind == PROXY and entry.arguments.to}
    return Outline(
        tuple(entry.name for entry in entries),
        tuple((entry.table.command, entry.allow) for entry in entries if entry.table.kind == SERVE),
        hashlib.sha256("".join(texts).encode()).hexdigest() if entries else "",
        tuple(sorted(site for site in sites if isinstance(site, str))),
        tuple(sorted(site for site in proxied if isinstance(site, str))),
    )


def _entry(table: Table) -> Entry:
    def reject(message: str) -> Never:
        words = [*_FLAG.findall(message.replace("--allow-remote", "--listen")), *message.split()]
        raise table.error(_FLAG.sub(r"\1", message), next(filter(table.values.__contains__, words), ""))

    parser: Any = _PARSERS[table.kind]()
    # the process selects the Redis
    parser.error = reject
    parser.completions = ()
    actions = {_key(action): action for action in parser._actions}
    words = _command_line(table, {key: action for key, action in actions.items() if key not in _NO_KEYS})
    if table.kind == SERVE:
        arguments, program = serve.parse_arguments([*words, *_program(table)], parser)
        description = arguments.description or ""
        arguments.description = None
        return Entry(f"{SERVE} {table.command}", arguments, program, table, description=description)
    if table.kind == WATCH:
        arguments = watch.parse_arguments(words, parser)
        return Entry(f"{WATCH} {arguments.directory}", arguments, [], table)
    name = f"{table.kind} {_address(table)}"
    if table.kind == FORWARD:
        return Entry(name, forward.parse_arguments(words, parser), [], table)
    arguments = parser.parse_args(words)
    if exposure := proxy.exposure(arguments):
        raise table.error(_FLAG.sub(r"\1", exposure), "listen")
    return Entry(name, arguments, [], table)


def _key(action: Action) -> str:
    flags = action.option_strings[:1] if isinstance(action, BooleanOptionalAction) else action.option_strings
    return max(flags, key=len, default=action.dest).lstrip("-")


def _command_line(table: Table, actions: dict[str, Action]) -> list[str]:
    known = [*actions, *(_OF_SERVE if table.kind == SERVE else ())]
    for key in table.values:
        if key not in known:
            raise _unknown(table, key, known)
    words = []
    for key, action in actions.items():
        if key in table.values:
            try:
                words += _words(key, action, table.values[key])
            except ValueError as error:
                raise table.error(f"{key}: {error}", key) from None
        elif not action.option_strings:
            raise table.error(f"needs the key {key}")
    return words


def _unknown(table: Table, key: str, known: list[str]) -> BadRequest:
    if key.replace("-", "_") in SETTINGS:
        advice = "a setting of the gateway belongs above the first table"
    elif key in _OF_PROCESS:
        advice = f"give --{key} to `rmb-peer tunnels`"
    elif close := get_close_matches(key, known, n=1):
        advice = f"did you mean {close[0]}?"
    else:
        advice = f"known are {', '.join(sorted(known))}"
    return table.error(f"has the unknown key {key[:80]!r}: {advice}", key)


def _words(key: str, action: Action, value: object) -> list[str]:
    if action.option_strings and value == "":
        return []
    if isinstance(action, BooleanOptionalAction):
        return [f"--{key}" if switch(value) else f"--no-{key}"]
    if action.nargs == 0:
        return [f"--{key}"] if switch(value) else []
    if isinstance(action.default, list):
        return [f"--{key}={one}" for one in several(map(_text, value if isinstance(value, list) else [value]))]
    if action.option_strings:
        return [f"--{key}={plain(_text(value))}"]
    if (word := plain(_text(value))).startswith("-"):
        raise ValueError("expected a value that does not start with a hyphen")
    return [word]


def _text(value: object) -> str:
    if type(value) not in (str, int, float) or "\0" in str(value):
        raise ValueError("expected one string or number")
    return str(value)


def _program(table: Table) -> list[str]:
    form = 'program = ["sh", "greet.sh"]'
    if "program" not in table.values:
        if {"tcp", "http", "store"}.isdisjoint(table.values):
            others = 'tcp = "localhost:5432", http = "http://localhost:8000", store = "inbox"'
            raise table.error(f"needs one of {others} and {form}")
        return []
    words = table.values["program"]
    if isinstance(words, str) and len(words.split()) == 1:
        words = words.split()
    if not (isinstance(words, list) and words and all(type(w) in (str, int) and "\0" not in str(w) for w in words)):
        raise table.error(f"program: expected a list of strings, such as {form}", "program")
    return ["--", *map(str, words)]


def _address(table: Table) -> str:
    try:
        host, port = listen_address(plain(str(table.values.get("listen", proxy.PORT_DEFAULT))))
    except ArgumentTypeError as error:
        raise table.error(f"listen: {error}", "listen") from None
    if not port:
        raise table.error("listen: expected a port from 1 to 65535", "listen")
    return address_text(host, port) if host else str(port)


def _overlap(one: tuple[str, int], other: tuple[str, int]) -> bool:
    if one[1] != other[1]:
        return False
    ours, theirs = ({"127.0.0.1", "::1"} if host.lower() in ("", "localhost") else {host} for host, _ in (one, other))
    return any(
        "::" in (a, b) or a == b or ("0.0.0.0" in (a, b) and ":" not in a + b)  # noqa: S104
        for a in ours
        for b in theirs
    )
