"""A read-only registry in a hand-edited file, for fixed or air-gapped sites.

TOML:

    [[twins]]
    id = 1
    name = "lisbon"                    # optional
    account = "5EWp…"                  # SS58, or 64 hex digits
    relays = ["relay.example:8080"]
    pk = "02…"                         # 66 hex digits; omit for plaintext payloads

`keys` and `roots` have the form that `rmb-peer keys` prints. The file is trusted: their signatures are not verified.

JSON: `{"twins": [{"id": 1, …}]}`. The file is reloaded when it changes. After an invalid edit, the error is logged and
the last valid content stays in use.
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import orjson

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.encryption import PUBLIC_KEY_BYTES
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_set
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.ss58 import decode_account, encode_account
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin, keys_to_json, with_keys_of_json
from rmb_peer.protocol.working_keys import why_not_valid
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import EntryToEdit, RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.configuration.relay_values import relay_name
from rmb_peer.runtime.configuration.setting_values import plain, several, whole_number
from rmb_peer.runtime.configuration.toml_text import parse_toml
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file
from rmb_peer.runtime.logs import event, get_logger

FILE_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a registry file: about 300,000 twins."""

CHECK_S = 1.0
"""Minimum seconds between two checks of whether the registry file has changed."""

_NOT_THERE = (0, 0, 0)
_FIELDS = ("id", "account", "relays", "pk", "keys", "roots", "name")
_LOG = get_logger("registry")


@dataclass(frozen=True, slots=True)
class _Content:
    by_id: dict[int, Twin]
    by_account: dict[bytes, Twin]
    by_name: dict[str, Twin]
    names: dict[int, str]


class FileRegistry(Registry):
    """A read-only registry backed by a TOML file, or by a JSON file if the name ends in `.json`."""

    def __init__(
        self,
        path: Path,
        *,
        clock: Callable[[], float] = time.monotonic,
        check_s: float = CHECK_S,
        bytes_max: int = FILE_BYTES_MAX,
    ) -> None:
        """Create a registry backed by the file `path`, which is read on first use.

        The file is checked for changes at most every `check_s` seconds, and may have up to `bytes_max` bytes.
        """
        self._path = path
        self._clock = clock
        self._check_s = check_s
        self._bytes_max = bytes_max
        self._content: _Content | None = None
        self._problem = ""
        self._seen: tuple[int, int, int] | None = None
        self._check_at = 0.0
        self._lock = asyncio.Lock()

    async def get(self, twin_id: int) -> Twin | None:
        return (await self._current()).by_id.get(twin_id)

    async def get_by_account(self, account: bytes) -> Twin | None:
        return (await self._current()).by_account.get(account)

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        """Check that the registry file already lists the signer with these relays and this key, and return that twin.

        Unlike other registries, this one cannot register a twin: the file must be edited by hand.

        Raises:
            RegistryUnavailable: the file has not been read successfully yet.
            RegistryRefused: the record is missing or differs; the message contains the entry to write.
        """
        content = await self._current()
        twin = content.by_account.get(signer.account)
        if twin is not None and twin.account != signer.account:
            if why := why_not_valid(twin, signer.account, int(time.time())):
                raise RegistryRefused(why)
            public_key = twin.public_key  # a working key cannot change the root's encryption key
        if twin is not None and (twin.relays, twin.public_key) == (relays, public_key):
            return twin
        new = Twin(max(content.by_id, default=0) + 1, signer.account, relays, public_key)
        wanted = replace(twin or new, relays=relays, public_key=public_key)
        what = f"change the entry of twin {wanted.id} in" if twin else "add this entry to"
        raise RegistryRefused(f"{what} {self._path}:\n{self._entry(wanted)}")

    async def put_keys(self, record: SignedTwin, *, follows: int | None = None) -> None:
        where = f"replace the entry of twin {record.twin.id} by this one, in every copy of {self._path}"
        with suppress(RegistryUnavailable):
            await self._current()  # the new entry keeps the twin's name
        raise EntryToEdit(where, self._entry(record.twin))

    async def put_name(self, signer: Signer, name: str) -> None:
        """Check that the registry file already gives the signer's twin this name; the file must be edited by hand."""
        content = await self._current()
        twin = content.by_account.get(signer.account)
        holder = content.by_name.get(check_site_name(name))
        if twin is None:
            raise RegistryRefused(f"add the twin to {self._path} before its name")
        if holder is None:
            raise RegistryRefused(f"give the entry of twin {twin.id} in {self._path} the field `name` with {name!r}")
        if holder.id != twin.id:
            raise RegistryRefused(f"the name {name} is taken by twin {holder.id} in {self._path}: choose another")

    async def get_by_name(self, name: str) -> Twin | None:
        return (await self._current()).by_name.get(name)

    async def name_of(self, twin_id: int) -> str | None:
        return (await self._current()).names.get(twin_id)

    async def watch(self) -> AsyncIterator[Twin]:
        known: dict[int, Twin] | None = None
        while True:
            try:
                now = (await self._current()).by_id
            except RegistryUnavailable:
                now = {}  # `get` reports it
            if known is not None and now is not known:
                for twin in now.values():
                    if known.get(twin.id) != twin:
                        yield twin
            known = now
            await asyncio.sleep(self._check_s)

    async def listed(self, after: int, limit: int) -> list[int]:
        return sorted(twin_id for twin_id in (await self._current()).by_id if twin_id > after)[:limit]

    async def close(self) -> None:
        """Do nothing: the file is not kept open."""

    async def _current(self) -> _Content:
        if self._content is not None and self._lock.locked():
            return self._content  # do not wait while another task reloads the file
        async with self._lock:
            if self._clock() >= self._check_at or self._seen is None:
                self._check_at = self._clock() + self._check_s
                await self._check()
        if self._content is None:
            raise RegistryUnavailable(self._problem)
        return self._content

    async def _check(self) -> None:
        seen = _NOT_THERE
        problem = ""
        try:
            state = self._path.stat()
            seen = (state.st_ino, state.st_mtime_ns, state.st_size)
            if seen == self._seen:
                return
            content = self._content = await asyncio.to_thread(_load, self._path, self._bytes_max)
            event(_LOG, logging.INFO, "registry file read", file=str(self._path), twins=len(content.by_id))
        except OSError as error:
            problem = f"the registry file {self._path} cannot be read: {error.strerror or error}"
        except BadRequest as error:
            problem = f"the registry file {self._path} is not used: {error}"
        if problem and (seen, problem) != (self._seen, self._problem):
            then = "the last good content stays" if self._content else "there is no content yet"
            event(_LOG, logging.ERROR, "registry file refused", reason=problem, then=then)
        self._seen = seen
        self._problem = problem

    def _entry(self, twin: Twin) -> str:
        """Format a twin as an entry in the file's format, TOML or JSON."""
        fields: dict[str, Any] = {"id": twin.id, "account": encode_account(twin.account), "relays": sorted(twin.relays)}
        if self._content is not None and twin.id in self._content.names:
            fields["name"] = self._content.names[twin.id]
        if twin.public_key is not None:
            fields["pk"] = twin.public_key.hex()
        fields |= keys_to_json(twin)
        if _is_json(self._path):
            return orjson.dumps(fields).decode()
        return "\n".join(["[[twins]]", *(f"{name} = {_toml(value)}" for name, value in fields.items())])


def _toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{name} = {_toml(one)}" for name, one in value.items()) + " }"
    return f"[{','.join(map(_toml, value))}]" if isinstance(value, list) else orjson.dumps(value).decode()


def _is_json(path: Path) -> bool:
    return path.suffix.lower() == ".json"


def _load(path: Path, bytes_max: int) -> _Content:
    try:
        text = read_text_file(path, bytes_max)
    except TooLarge:
        raise BadRequest(f"it has more than {bytes_max} bytes: use a hosted registry for so many twins") from None
    except NotText as error:
        raise BadRequest(error.reason) from None
    try:
        document = orjson.loads(text) if _is_json(path) else parse_toml(text)
    except orjson.JSONDecodeError as error:
        raise BadRequest(f"line {error.lineno}, column {error.colno}: {error.msg}") from None
    except ValueError as error:
        raise BadRequest(str(error)) from None
    return _read(document)


def _read(document: Any) -> _Content:
    entries = document.get("twins") if isinstance(document, dict) else None
    if not isinstance(entries, list):
        raise BadRequest("it must hold a list `twins` ([[twins]] in TOML)")
    content = _Content({}, {}, {}, {})
    for number, entry in enumerate(entries, 1):
        try:
            twin, name = _read_entry(entry)
        except (BadRequest, ValueError) as error:
            raise BadRequest(f"entry {number}: {error}") from None
        accounts = (twin.account, *(key.key for key in twin.keys))
        other = content.by_id.get(twin.id) or next(filter(None, map(content.by_account.get, accounts)), None)
        if other is not None:
            what = "id" if other.id == twin.id else "account"
            raise BadRequest(f"entry {number}: the {what} of twin {other.id} is there twice")
        if name is not None:
            if content.by_name.setdefault(name, twin) is not twin:
                raise BadRequest(f"entry {number}: the name {name} is there twice")
            content.names[twin.id] = name
        content.by_id[twin.id] = twin
        content.by_account.update(dict.fromkeys(accounts, twin))
    return content


def _read_entry(entry: Any) -> tuple[Twin, str | None]:
    if not isinstance(entry, dict):
        raise BadRequest("it must be a table with `id`, `account`, `relays` and `pk`")
    fields = {str(name).strip().lower(): value for name, value in entry.items()}
    unknown = sorted(set(fields) - set(_FIELDS))
    if unknown:
        raise BadRequest(f"unknown field {unknown[0][:40]!r}: there are {', '.join(_FIELDS)}")
    twin_id, account, relays, key, *_ = (fields.get(name) for name in _FIELDS)
    try:
        number = whole_number(twin_id)
    except ValueError:
        number = 0
    if not 1 <= number <= TWIN_ID_MAX:
        raise BadRequest(f"`id` must be a number from 1 to {TWIN_ID_MAX}")
    if not isinstance(account, str):
        raise BadRequest("`account` must be SS58 text such as 5EWp…, or 64 hex digits")
    if not isinstance(relays, (str, list)) or not all(isinstance(relay, str) for relay in relays):
        raise BadRequest("`relays` must be a list of strings")
    names = relay_set(tuple(map(relay_name, several(relays))))
    twin = Twin(number, decode_account(plain(account)), names, _key(key) if key else None)
    return with_keys_of_json(twin, fields), check_site_name(fields["name"]) if "name" in fields else None


def _key(text: Any) -> bytes:
    try:
        key = bytes.fromhex(plain(text).removeprefix("0x")) if isinstance(text, str) else b""
    except ValueError:
        key = b""
    if len(key) != PUBLIC_KEY_BYTES:
        raise BadRequest(f"`pk` must be {2 * PUBLIC_KEY_BYTES} hex digits")
    return key
