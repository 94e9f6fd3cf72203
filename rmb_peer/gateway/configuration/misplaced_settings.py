"""Finds a gateway's setting that stands inside a table, as a line does that is appended to the file. No I/O.

The tables of `rmb-peer tunnels` are not searched, because the gateway rejects every unknown key in them.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from rmb_peer.gateway.configuration.settings import SETTINGS
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.setting_values import setting_name

_OF_BRIDGE = {
    "bridge": ("http", "standby", "compression", "direct-listen", "direct-address", "iroh-relay"),
    "bridge.nats": ("ca-file",),
    "bridge.s3": ("ca-file",),
}
"""The bridge's own keys that have the name of a gateway's setting, by table."""

_OF_NAMES = ("group", "names", "topic-members")
"""The tables whose keys the user chooses, and whose values are sites."""


def check_tables(document: Mapping[str, Any], file: object) -> None:
    """Raise `BadRequest` if a table of the settings file named `file` has a gateway's setting without effect."""
    for name, content in document.items():
        if found := [*_misplaced(setting_name(name), content)]:
            raise BadRequest(f"{file}: a setting of the gateway belongs above the first table: move {', '.join(found)}")


def _misplaced(table: str, content: object) -> Iterator[str]:
    for entry in content if isinstance(content, list) else [content]:
        for name, value in entry.items() if isinstance(entry, dict) else ():
            key = setting_name(name)
            if key.replace("-", "_") in SETTINGS and _is_foreign(table, key, value):
                yield f"{key} out of [{table}]"
            yield from _misplaced(f"{table}.{key}", value)


def _is_foreign(table: str, key: str, value: object) -> bool:
    if table in _OF_NAMES:
        return value in ("allow", "deny") or isinstance(value, bool) or ":" in str(value)
    return table.partition(".")[0] == "bridge" and key not in _OF_BRIDGE.get(table, ())
