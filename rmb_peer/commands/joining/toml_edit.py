"""Changes top-level settings in the text of a TOML file, and keeps its comments and layout. No I/O."""

import json
from collections.abc import Mapping
from typing import Any

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.setting_values import setting_name
from rmb_peer.runtime.configuration.toml_text import parse_toml, toml_statements

Value = str | bool | list[str]


def with_settings(text: str, settings: Mapping[str, Value]) -> str:
    """Return the valid TOML document `text` with `settings` added or replaced.

    A new setting goes before the first table. A replaced setting that has a comment stays in the file as a comment.

    Raises:
        BadRequest: a value is not valid UTF-8.
    """
    newline = "\r\n" if "\r\n" in text else "\n"
    lines = [line + "\n" for line in text.replace("\r\n", "\n").removesuffix("\n").split("\n")]
    missing = dict(settings)
    edited = []
    start = 0
    last = 0
    for statement, found in toml_statements("".join(lines)):
        if statement.lstrip().startswith("["):
            break
        start += statement.count("\n")
        key = next(iter(found), "")
        name = setting_name(key)
        edited.append(_changed(statement, key, missing.pop(name)) if name in missing else statement)
        if found or len(edited) == 1:
            last = len(edited)
    edited[last:last] = [f"{name} = {_encoded(value)}\n" for name, value in missing.items()]
    return "".join(edited + lines[start:]).replace("\n", newline)


def _changed(statement: str, key: str, value: Value) -> str:
    """Return the statement that sets `key`, changed so that it sets `value`."""
    if _parsed(statement) == {key: value}:
        return statement
    if isinstance(value, list) and value:
        item = _encoded(value[-1])
        for at in (at for at, char in enumerate(statement) if char == "]"):
            for addition in (f"    {item},\n", f", {item}") if statement[at - 1] == "\n" else (f", {item}", item):
                extended = statement[:at] + addition + statement[at:]
                if _parsed(extended) == {key: value}:
                    return extended
    kept = "".join(f"# {line}\n" for line in statement[:-1].split("\n")) if "#" in statement else ""
    return f"{kept}{key.strip()} = {_encoded(value)}\n"


def _parsed(text: str) -> dict[str, Any] | None:
    try:
        return parse_toml(text)
    except ValueError:
        return None


def _encoded(value: Value) -> str:
    """Encode a value as TOML: its JSON encoding, with DEL escaped."""
    text = json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    if any("\ud800" <= char <= "\udfff" for char in text):
        raise BadRequest("a setting must be valid UTF-8 to be written to the configuration file")
    return text
