"""A site's stored copy of the directory, in a table beside its pins.

Each field is `NETWORK PART KEY`, where `NETWORK` is the network key in hex:

- `PART` is a channel, or `own:CHANNEL` for the site's own entries, and `KEY` is an entry's key: the entry as JSON.
- `PART` is `loaded`, and `KEY` is a channel that is complete: `SECONDS NEXT FEED`, when and where it was last compared.
  It is empty for a group that is no longer followed, whose entries may be out of date.
- `PART` is `pin`, and `KEY` is a `relay-pin` of the settings with which the copy has been compared: `1`.
- `PART` is `ended`, and `KEY` is a `relay-pin` that its relay has given up for a CA: `1`.
- `PART` is `keys`, and `KEY` is a signing key in hex: the entry that certifies it.
- `PART` is `address`, and `KEY` is a URL that a relay has had: `1`.
- `PART` is `void`: see `void_sites.py`.

For entries and `loaded`, the signing key takes the place of `NETWORK`. So a program that has not heard of a
new key cannot write into that key's copy.

Only verified entries are stored, so they are trusted as the pins are.
"""

import json
import logging
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import filterfalse, islice
from typing import NamedTuple

from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import is_void
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.groups import MARK
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.pin_tables import PinTable, storage
from rmb_peer.runtime.logs import event, get_logger

OWN = "own:"
VOID_SITE = "void"

READ_S_MAX = 30.0
"""Timeout in seconds for reading a channel, which may have 100,000 entries."""

_LOADED = "loaded"
_PIN = "pin"
_ENDED = "ended"
_KEYS = "keys"
_ADDRESS = "address"
_LASTING = (_PIN, _ENDED, _KEYS, _ADDRESS, VOID_SITE)
_BATCH = 500
_WHAT = "the stored directory"
_LOG = get_logger("registry")


class Position(NamedTuple):
    """A point in the changes of one relay, and the Unix time at which the copy had all changes up to it."""

    feed: str
    next: int
    at_s: int


class StoredDirectory:
    """Reads and writes the copy. Failures are logged: the program then goes on with what the relays send."""

    def __init__(self, table: PinTable, network_key: bytes) -> None:
        self._table = table
        self._network = self._prefix = network_key.hex()
        self._unsaved: dict[str, str] = {}
        self._ended: set[str] = set()

    async def open(self, keys: NetworkKeys) -> NetworkKeys:
        """Return the latest of `keys` and the stored ones, and use their copy from now on."""
        for value in (await self._part(self._network, _KEYS)).values():
            with suppress(ValueError, BadRequest):
                keys = keys.after([Entry.from_json(json.loads(value))])
        self._prefix = keys.signing.hex()
        return keys

    def note_keys(self, keys: NetworkKeys, entry: Entry) -> None:
        """Use the copy of these keys from now on, and make `save` store the entry that states them."""
        self._prefix = keys.signing.hex()
        self._unsaved[f"{self._network} {_KEYS} {self._prefix}"] = json.dumps(entry.to_json())

    async def drop_former(self, keys: NetworkKeys, addresses: Iterable[str]) -> None:
        """Delete these addresses, and the copies of the signing keys before `keys`."""
        fields = [f"{self._network} {_ADDRESS} {url}" for url in addresses]
        prefixes = {self._network, *await self._part(self._network, _KEYS)} - {keys.signing.hex()}
        if await StoredDirectory(self._table, keys.network).open(keys) != keys:
            return  # another program is ahead
        try:
            async with storage(_WHAT, READ_S_MAX):
                for prefix in prefixes:
                    found = await self._table.matching(f"{prefix} *")
                    fields += (field for field in found if field.split(" ")[1] not in _LASTING)
                for start in range(0, len(fields), _BATCH):
                    await self._table.delete_many(fields[start : start + _BATCH])
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot delete the entries of a former signing key", reason=error.detail)

    async def groups(self) -> list[str]:
        """Return the groups that are marked as complete."""
        positions = await self._part(self._prefix, _LOADED)
        return [channel.removeprefix(MARK) for channel in positions if positions[channel] and channel.startswith(MARK)]

    async def addresses(self) -> list[str]:
        """Return the URLs that `note_addresses` was given."""
        return list(await self._part(self._network, _ADDRESS))

    def note_addresses(self, urls: Iterable[str]) -> None:
        """Make `save` record that relays have had these URLs."""
        self._unsaved |= {f"{self._network} {_ADDRESS} {url}": "1" for url in urls}

    async def _part(self, prefix: str, part: str) -> dict[str, bytes]:
        found = {}
        with suppress(RegistryUnavailable):  # `read` logs it
            async with storage(_WHAT, READ_S_MAX):
                found = await self._table.matching(f"{prefix} {part} *")
        return {field.rpartition(" ")[2]: value for field, value in found.items()}

    async def read(self, part: str) -> tuple[list[Entry], Position | None]:
        """Return the entries of a channel, or of a glob pattern, and the position if the channel is complete."""
        field = f"{self._prefix} {_LOADED} {part}"
        is_unfollowed = self._unsaved.get(field) == ""
        try:
            async with storage(_WHAT, READ_S_MAX):
                (loaded,) = [None] if is_unfollowed else await self._table.get([field])
                found = await self._table.matching(f"{self._prefix} {part} *")
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot load the network's directory", reason=error.detail)
            return [], None
        entries = []
        for value in found.values():
            with suppress(ValueError, BadRequest):
                entries.append(Entry.from_json(json.loads(value)))
        if damaged := len(found) - len(entries):
            event(_LOG, logging.WARNING, "stored entries of the directory are damaged", part=part, count=damaged)
            return entries, None
        with suppress(ValueError):
            at_s, following, feed = (loaded or b"").decode().split(" ", 2)
            return entries, Position(feed, int(following), int(at_s))
        return entries, None

    async def unseen(self, pins: Sequence[str]) -> list[str]:
        """Return those of the configured TLS pins that are newer than the stored copy; all if that is unknown."""
        with suppress(RegistryUnavailable):  # `read` logs it
            async with storage(_WHAT):
                found = await self._table.get([f"{self._network} {_PIN} {pin}" for pin in pins]) if pins else []
            return [pin for pin, seen in zip(pins, found, strict=True) if not seen]
        return list(pins)

    async def ended(self) -> set[str]:
        """Return the configured TLS pins that their relays have given up."""
        self._ended.update(await self._part(self._network, _ENDED))
        return self._ended

    def note_ended(self, pins: set[str]) -> None:
        """Make `save` record that relays have given up these configured TLS pins."""
        self._unsaved |= {f"{self._network} {_ENDED} {pin}": "1" for pin in pins - self._ended}
        self._ended |= pins

    def note_seen(self, pins: Iterable[str]) -> None:
        """Make `save` record that the copy is newer than these configured TLS pins."""
        self._unsaved |= {f"{self._network} {_PIN} {pin}": "1" for pin in pins}

    def note(self, entries: Iterable[Entry], part_prefix: str = "") -> None:
        """Add entries to what `save` writes. A void one could overwrite a removal that another program has stored."""
        for entry in filterfalse(is_void, entries):
            self._unsaved[f"{self._prefix} {part_prefix}{entry.place}"] = json.dumps(entry.to_json())

    def note_loaded(self, positions: Mapping[str, Position]) -> None:
        """Make `save` mark channels as complete, after it has written their entries."""
        for channel, position in positions.items():
            field = f"{self._prefix} {_LOADED} {channel}"
            self._unsaved.pop(field, None)
            self._unsaved[field] = f"{position.at_s} {position.next} {position.feed}"

    def note_unfollowed(self, channel: str) -> None:
        """Make a channel count as incomplete from now on, and make `save` record that."""
        self._unsaved[f"{self._prefix} {_LOADED} {channel}"] = ""

    async def save(self) -> None:
        """Write what was noted, in batches. The next call repeats a write that has failed."""
        try:
            while batch := dict(islice(self._unsaved.items(), _BATCH)):
                async with storage(_WHAT):
                    await self._table.put_many(batch)
                for field, value in batch.items():
                    if self._unsaved.get(field) == value:
                        del self._unsaved[field]
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot store the network's directory", reason=error.detail)
