"""The further log entries of a shared registry that belongs to a named network. Performs no I/O."""

from contextlib import suppress
from typing import NamedTuple

import orjson

from relay.directory.identity import NetworkIdentity
from relay.registry.replicated.entries import clamped_time
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.protocol.site_names import check_site_name

ENTRY_BYTES_MIN = 1 << 20
"""Lowest value allowed for `log.message_bytes_max`. A change of many sites is one log entry."""

MERGED_MAX = 1300
"""Maximum number of directory entries in one log entry. Lua passes at most 8,000 arguments, and each entry has six."""


class Found(NamedTuple):
    """Log entry that creates the network, with its secret key. Only the first has an effect."""

    network: NetworkIdentity


class Merge(NamedTuple):
    """Log entry that adds entries to the directory, unless `merges` is set and outdated; see `DirectoryStore.merge`."""

    entries: tuple[Entry, ...]
    merges: int | None


class NewName(NamedTuple):
    """Log entry that stores a site's signature of the name that the directory gives it."""

    signed: SignedName
    now_s: float


NetworkEntry = Found | Merge | NewName


def encode(entry: NetworkEntry) -> bytes:
    """Serialize an entry for the replicated log."""
    match entry:
        case Found(network):
            return orjson.dumps({"secret": (network.seed or b"").hex(), "found": network.name})  # `SECRET_PREFIX`
        case Merge(entries, merges):
            return orjson.dumps({"merge": [one.to_json() for one in entries], "merges": merges})
        case NewName(signed, now_s):
            return orjson.dumps({"name": signed.to_json(), "now": float(now_s)})


def decode(data: bytes) -> NetworkEntry | None:
    """Parse an entry of the replicated log; return `None` if it is not a valid one of these."""
    with suppress(ValueError, BadRequest):
        match orjson.loads(data):
            case {"found": str(name), "secret": str(text)} if len(seed := bytes.fromhex(text)) == 32:
                return Found(NetworkIdentity(check_site_name(name), Ed25519Signer(seed).account, seed))
            case {"merge": list(listed), "merges": int() | None as merges} if len(listed) <= MERGED_MAX:
                return Merge(tuple(map(Entry.from_json, listed)), merges)
            case {"name": signed, "now": float(now_s)}:
                return NewName(SignedName.from_json(signed), clamped_time(now_s))
    return None
