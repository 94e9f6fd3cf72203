"""The tables `[[serve]]`, `[[forward]]`, `[[watch]]` and `[proxy]` in a site's settings, with their lines. No I/O.

Only what the gateway needs is checked here: a service's command, and who may call it. The other keys are flags, which
`commands/tunnelling/entries.py` gives to the parsers of these commands.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import check_command
from rmb_peer.runtime.configuration.retired import migrated
from rmb_peer.runtime.configuration.setting_values import plain, setting_name, several
from rmb_peer.runtime.configuration.toml_text import parse_toml, toml_statements
from rmb_peer.runtime.display.error_text import without_wire_prefix

KINDS = SERVE, FORWARD, PROXY, WATCH = "serve", "forward", "proxy", "watch"

_ALLOW_FORM = 'such as allow = ["lisbon", "@shops"], or ["*"] for all sites of your network'


@dataclass(frozen=True, slots=True)
class Table:
    """One table.

    Attributes:
        kind: one of `KINDS`.
        file: the file's name, for errors.
        line: the line of its header.
        values: the values by key. Keys are in lower case, with hyphens.
        lines: the line of each key.
        command: the command of a `[[serve]]` table; otherwise empty.
        allow: who may call that command, in the words before the colon of a rule. If it is empty, no other site may.
    """

    kind: str
    file: str
    line: int
    values: Mapping[str, Any]
    lines: Mapping[str, int]
    command: str = ""
    allow: tuple[str, ...] = ()

    def error(self, text: str, key: str = "") -> BadRequest:
        """Return an error that names the line of `key`, or else that of the header."""
        header = f"[{self.kind}]" if self.kind == PROXY else f"[[{self.kind}]]"
        return BadRequest(f"{self.file}, line {self.lines.get(key, self.line)}: {header} {without_wire_prefix(text)}")


def tables_of(text: str, file: str, settings: Collection[str] = ()) -> list[Table]:
    """Return the tables of a settings file, in its order. If `settings` are given, it may have no others.

    Raises:
        ValueError: the text is not TOML.
        BadRequest: a table is invalid; the message names `file` and the line.
    """
    document = migrated(parse_toml(text))
    known = [*KINDS, *map(setting_name, settings)]
    for name in document:
        if settings and setting_name(name) not in known:
            from difflib import get_close_matches  # every command imports this module

            close = get_close_matches(setting_name(name), known, n=1)
            advice = f"did you mean {close[0]}?" if close else "correct or remove it"
            line = _places(text)[name][0][0]
            raise BadRequest(f"{file}, line {line}: unknown setting or table {name[:80]!r}: {advice}")
    found = {name: value for name, value in document.items() if setting_name(name) in KINDS}
    places = _places(text) if found else {}
    tables = []
    for name, value in found.items():
        for index, values in enumerate(value if isinstance(value, list) else [value]):
            line, lines = places[name][min(index, len(places[name]) - 1)]  # inline tables share a statement
            tables.append(_filled(Table(setting_name(name), file, line, {}, lines), values))
    tables.sort(key=lambda table: table.line)
    by_command: dict[str, Table] = {}
    for table in tables:
        if table.command and (first := by_command.setdefault(table.command, table)) is not table:
            raise table.error(f"command: the table in line {first.line} already serves {table.command}", "command")
    return tables


def _places(text: str) -> dict[str, list[tuple[int, dict[str, int]]]]:
    """Return the tables under each top-level name, each as its first line and the lines of its keys."""
    places: dict[str, list[tuple[int, dict[str, int]]]] = {}
    lines: dict[str, int] | None = None
    line = 1
    for statement, found in toml_statements(text):
        for name, value in found.items():
            if not statement.lstrip().startswith("["):
                if lines is None:
                    places.setdefault(name, [(line, {})])
                else:
                    lines[setting_name(name)] = line
                continue
            lines = {}
            if isinstance(value, dict) and value:  # such as [serve.pg]
                places.setdefault(name, [(line, {})])[-1][1].update(dict.fromkeys(map(setting_name, value), line))
            else:
                places.setdefault(name, []).append((line, lines))
        line += statement.count("\n")
    return places


def _filled(table: Table, given: object) -> Table:
    if not isinstance(given, dict):
        raise table.error("must be a table: write this header on a line of its own, and its keys below it")
    values = {}
    for name, value in given.items():
        if (key := setting_name(name)) in values:
            raise table.error(f"has the key {key[:80]!r} twice", key)
        values[key] = value
    table = replace(table, values=values)
    return replace(table, command=_command(table), allow=_allowed(table)) if table.kind == SERVE else table


def _command(table: Table) -> str:
    command = table.values.get("command")
    if not isinstance(command, str):
        raise table.error('needs the name that callers use, such as command = "pg"', "command")
    try:
        check_command(plain(command))
    except BadRequest as error:
        raise table.error(str(error), "command") from None
    return plain(command)


def _allowed(table: Table) -> tuple[str, ...]:
    if "allow" not in table.values:
        raise table.error(f"must say who may call it, {_ALLOW_FORM}")
    value = table.values["allow"]
    items = value if isinstance(value, list) else [value]
    if any(type(item) not in (str, int) or ":" in str(item) for item in items):
        raise table.error(f"allow: expected sites and groups without a command, {_ALLOW_FORM}", "allow")
    return several(map(str, items))
