"""The file in a site directory with the signed entries of the network's relays. It outlasts the loss of Redis."""

import json
import logging
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.fields import read_key
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.files.text_file import read_text_file
from rmb_peer.runtime.logs import event, get_logger

_BYTES_MAX = 1024 * 1024
UNUSABLE = (OSError, ValueError, TypeError, KeyError, RecursionError, BadRequest, InvalidSignature)
_LOG = get_logger("registry")


def read_field(path: Path, name: str) -> Any:
    """Return a field of a JSON file. Raises one of `UNUSABLE`."""
    return json.loads(read_text_file(path, _BYTES_MAX))[name]


def read_entries(path: Path) -> list[Entry]:
    """Return a file's entries, unverified; none if it is missing. Raises one of `UNUSABLE`."""
    values = read_field(path, "entries") if path.exists() else []
    return list(map(Entry.from_json, values))


def read_relay_file(path: Path, keys: NetworkKeys) -> list[Entry]:
    """Return the verified entries; none if the file is missing, or is unusable, which is logged."""
    try:
        keys = keys.after(entries := read_entries(path))
        for entry in entries:
            keys.verify(entry)
    except UNUSABLE as error:
        event(_LOG, logging.WARNING, "the saved list of relays is not used", file=str(path), reason=str(error))
        return []
    return entries


def read_saved_keys(path: Path, keys: NetworkKeys) -> NetworkKeys:
    """Return the keys that the file has without their entry, as from an invitation; `keys` if those are no older."""
    with suppress(*UNUSABLE):  # the field is optional, and `read_relay_file` reports a damaged file
        fields = read_field(path, "keys")
        network, recovery, signing = (read_key(fields[name]) for name in ("network", "recovery", "signing"))
        saved = NetworkKeys(network, recovery, fields["generation"], None if signing == network else signing)
        if network == keys.network and keys.recovery in (None, recovery) and not keys.is_later_than(saved):
            return saved
    return keys


def write_relay_file(path: Path, entries: Sequence[Entry], keys: NetworkKeys | None = None) -> None:
    """Replace the file atomically, or log why that has failed. `keys` are added unless the entries state them."""
    fields: dict[str, object] = {"entries": [entry.to_json() for entry in entries]}
    if keys is not None and keys != NetworkKeys(keys.network).after(entries):
        fields["keys"] = {name: getattr(keys, name) for name in ("network", "recovery", "generation", "signing")}
    try:
        with replacing(path) as part:
            part.write_text(json.dumps(fields, default=bytes.hex), encoding="ascii")
    except OSError as error:
        text = "cannot save the list of relays: if Redis loses its data, this site knows only those in its settings"
        event(_LOG, logging.WARNING, text, file=str(path), reason=error.strerror)
