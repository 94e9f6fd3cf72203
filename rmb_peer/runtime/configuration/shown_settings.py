"""Rendering of the effective settings as a TOML file, with secrets masked."""

import argparse
import json
import re
from typing import Any

from rmb_peer.runtime.configuration.settings import DEFAULT, Settings
from rmb_peer.runtime.network.address import address_text

MASK = "***"

NONE = "none"
"""The word that stands for "disabled" as a setting's value in the printed configuration."""

_SECRET_ENDINGS = ("secret", "password", "ticket", "tickets", "token", "tokens")
_USER = re.compile(r"[^:@?&;=]*:(?=.)", re.DOTALL)  # without a password after it, it may itself be one
_PARAMETERS = re.compile(r"[?&;#\s]|[\w-]*=")
_PUBLIC_PARAMETER = re.compile(
    r"(db|replicas|protocol|health_check_interval|(socket_(connect_)?)?timeout)=[0-9.]+"
    r"|((sentinel_)?username|client_name|ssl_(ca_certs|ca_path|certfile|keyfile|cert_reqs|check_hostname))=[\w./~-]*"
)
_SECRET_PARAMETER = re.compile(r"((sentinel|ssl)[_-])?password=", re.IGNORECASE)
_NOT_SHOWN = frozenset({"config", "help", "version"})


def lines_of(parser: argparse.ArgumentParser, settings: Settings) -> list[str]:
    """Return the settings as lines of TOML, each with a comment that says where its value came from.

    Unset settings are commented out.

    Args:
        parser: defines a flag for each setting; its other flags are skipped.
        settings: the effective settings.
    """
    lines = []
    for action in parser._actions:
        long = [option.removeprefix("--") for option in action.option_strings if option.startswith("--")]
        if not long or long[0] in _NOT_SHOWN or action.dest not in settings.origins:
            continue
        value = getattr(settings.values, action.dest)
        origin = settings.origins[action.dest]
        empty = value is None and origin == DEFAULT
        lines.append(f"# {long[0]} =" if empty else f"{long[0]} = {_toml(long[0], value)}  # {origin}")
    return lines


def masked(text: str) -> str:
    """If `text` is a URL, mask its password, a login without one, and every parameter that is not known to be public.

    A mistyped URL may have a password in any of these places.
    """
    scheme, separator, rest = text.partition("://")
    if not separator:
        return text
    login = ""
    if "@" in rest and not rest.startswith("/"):
        secret, _, rest = rest.rpartition("@")  # a password may hold any character
        login = f"{user[0] if (user := _USER.match(secret)) else ''}{MASK}@"
        if "=" in secret and re.search("[?&;/]", secret):  # the @ may be inside a parameter's value
            rest = ""
    if (found := _PARAMETERS.search(rest)) is not None:
        start = found.start() if found[0].endswith("=") else found.end()
        rest = rest[:start] + "&".join(map(_masked_parameter, rest[start:].split("&")))
    return f"{scheme}://{login}{rest}"


def _masked_parameter(pair: str) -> str:
    if _PUBLIC_PARAMETER.fullmatch(pair):
        return pair
    return (name[0] if (name := _SECRET_PARAMETER.match(pair)) else "") + MASK


def _toml(name: str, value: Any) -> str:
    if value is None:
        return json.dumps(NONE)
    if isinstance(value, (bool, int, float)):
        return json.dumps(value)
    if isinstance(value, tuple) and [type(part) for part in value] == [str, int]:
        return json.dumps(address_text(*value))
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(_toml(name, item) for item in value)}]"
    secret = name.endswith(_SECRET_ENDINGS) or name == "join"
    return json.dumps(MASK if secret and value else masked(str(value)), ensure_ascii=False)
