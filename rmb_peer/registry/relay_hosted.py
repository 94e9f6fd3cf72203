"""The client of a relay-hosted registry (schemas/registry.openapi.yaml).

Every record must be signed by its own account, have the requested id, and not be older than one seen before. DESIGN.md
lists what a dishonest host can still do.
"""

import asyncio
import json
import logging
import time
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import VERSION_MAX, SignedTwin, sign_twin
from rmb_peer.protocol.working_keys import why_not_valid
from rmb_peer.registry.base import Registry
from rmb_peer.registry.change_feed import (
    POLL_S,
    RECORD_BYTES_MAX,
    FeedClient,
)
from rmb_peer.registry.claim import Claim
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import (
    AccountDeleted,
    NameTaken,
    NotAdmitted,
    RateLimited,
    RegistryRefused,
    RegistryUnavailable,
    TwinChanged,
)
from rmb_peer.registry.exclusions import Exclusion, Exclusions
from rmb_peer.registry.hosts import STRANGER, RegistryHosts
from rmb_peer.registry.http import CONNECT_S_MAX, TOTAL_S_MAX, Reply
from rmb_peer.registry.name_pins import NamePins
from rmb_peer.registry.newer_records import NewerRecords
from rmb_peer.registry.pins import Contradiction, Dishonest, Pin, RecordPins, until_restart
from rmb_peer.runtime.logs import event, get_logger

if TYPE_CHECKING:
    from rmb_peer.registry.known_twins import KnownTwins

_NO_SUCH_ROUTE = (404, 405)
_OK = (200, 201)
_NOT_YOURS = 403
_CONFLICT = 409
_TOO_MANY = 429
_AGAIN_LATER = (STRANGER, 408, 425, _TOO_MANY)  # retryable 4xx; after 401, a ticket may still arrive
_LOG = get_logger("registry")


def _nothing() -> None:
    """Do nothing; the default callback for when the registry becomes available again."""


def unusable(source: str, reply: Reply) -> RegistryUnavailable:
    """Return the error for a response of the server `source` that has an unexpected status or form."""
    words = reply.error or "no registry seems to be there: check its URL"
    kind = {STRANGER: NotAdmitted, _TOO_MANY: RateLimited}.get(reply.status, RegistryUnavailable)
    error = kind(f"{source} answered {reply.status}: {words}")
    if isinstance(error, RateLimited) and (seconds := reply.heard.headers.get("retry-after", "")[:4]).isdecimal():
        error.retry_after_s = int(seconds)
    return error


def _with_copy(record: SignedTwin) -> Twin:
    return replace(record.twin, signed=json.dumps(record.to_json()))


class RelayHostedRegistry(Registry):
    """A client of a relay's `/registry/v1` API. Its `RegistryRefused` errors contain the host's message."""

    def __init__(
        self,
        url: str,
        *,
        connect_s: float = CONNECT_S_MAX,
        total_s: float = TOTAL_S_MAX,
        poll_s: float = POLL_S,
        held_back_s: int = 0,
        background: bool = False,
        credentials: Credentials | None = None,
        routine: bool = True,
        hosts: RegistryHosts | None = None,
    ) -> None:
        """Create the client; it connects on the first request.

        Args:
            url: the registry's URL.
            connect_s: the connect timeout.
            total_s: the response timeout.
            poll_s: the interval at which `watch` polls for changes.
            held_back_s: the duration of long polls (usually `HELD_BACK_S`); 0 disables long polling.
            background: use long polls only to save traffic: pause for seconds between them, and let a busy host
                prefer those of relays.
            credentials: sent when the host requires authentication.
            routine: false lets the host leave new twins and daily prekeys out of `watch`, except at the start.
            hosts: sends the requests, in place of a client for `url`.

        Raises:
            BadRequest: `url` is not `http(s)://host[:port][/registry/v1]`.
        """
        self.hosts = hosts or RegistryHosts(url, credentials, connect_s, total_s, is_outdated=self._is_outdated)
        self._feed = FeedClient(self.hosts, self._unusable, poll_s, held_back_s, background, routine)
        self._chosen_name = credentials.name if credentials else None
        self._pins = RecordPins(self._advice)
        self._newer = NewerRecords(self.hosts)
        self._name_pins = NamePins.in_memory()
        self._known: KnownTwins | None = None
        self._own_records: dict[bytes, Twin] = {}
        """The latest records of this client's own twin, by signing key.

        They are written again if the registry server loses them.
        """
        self._putting = asyncio.Lock()
        self._contradiction_listeners: list[Callable[[int], None]] = []
        self._on_recovery: Callable[[], None] = _nothing

    async def get(self, twin_id: int) -> Twin | None:
        if not 1 <= twin_id <= TWIN_ID_MAX:
            return None
        knowing = self._pins.version(twin_id)
        body = await self._read(f"/twins/{twin_id}")
        if body is None:
            return None
        record = self._parse(body)
        if record.twin.id != twin_id:
            raise self._dishonest(f"asked for twin {twin_id}, it served the record of twin {record.twin.id}")
        return await self._checked(record, asked_knowing=knowing)

    async def get_by_account(self, account: bytes) -> Twin | None:
        record = await self._fetch_by_account(account)
        return None if record is None else await self._checked(record)

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        async with self._putting:
            twin = await self._put_once(signer, relays, public_key)
            if twin is None:  # write conflict: retry once
                twin = await self._put_once(signer, relays, public_key)
        if twin is None:
            raise RegistryRefused(
                "another program with the same key keeps changing this twin's record: give each its own key"
            )
        return twin

    async def put_prekey(self, twin_id: int, prekey: bytes) -> Twin | None:
        reply = await self.hosts.request("PUT", f"/twins/{twin_id}/prekey", body={"prekey": prekey.hex()})
        if reply.status in _NO_SUCH_ROUTE:
            return None
        self._accepted(reply)
        return await self._checked(self._parse(reply.body))

    async def put_keys(self, record: SignedTwin, *, follows: int | None = None) -> None:
        body = record.to_json() | ({} if follows is None else {"follows": follows})
        # Another relay could confirm a revocation without passing it on.
        reply = await self.hosts.request_without_copies("PUT", f"/twins/{record.twin.id}", body=body)
        if reply.status == _CONFLICT:
            raise RegistryRefused("the record has changed meanwhile: check it, and try again")
        self._accepted(reply)
        if self._parse(reply.body).twin != record.twin:
            raise RegistryRefused(f"{self.hosts.base} keeps no working keys: ask its operator to upgrade the relay")

    async def put_name(self, signer: Signer, name: str) -> None:
        check_site_name(name)
        twin = self._own_records.get(signer.account) or await self.get_by_account(signer.account)
        if twin is None:
            raise RegistryRefused("register the twin before its name")
        path = f"/twins/{twin.id}/name"
        version = int(time.time())
        if (found := await self._read_name(path)) is not None:
            before, twin = found
            if before.name == name and before.key in (twin.account, signer.account):
                return
            if before.key in twin.signers(version):
                version = min(max(version, before.version + 1), VERSION_MAX)
        reply = await self.hosts.request("PUT", path, body=SignedName.make(signer, twin.id, name, version).to_json())
        if reply.status in _NO_SUCH_ROUTE:
            raise RegistryRefused(f"{self.hosts.base} stores no names: ask its operator to upgrade it, or use [names]")
        self._accepted(reply)

    async def get_by_name(self, name: str) -> Twin | None:
        if (found := await self._read_name(f"/names/{check_site_name(name)}")) is None:
            return None
        signed, twin = found
        if signed.name != name:
            raise self._dishonest(f"asked for {name}, it served {signed.name}")
        return twin if signed.belongs_to(twin, int(time.time())) else None

    async def name_of(self, twin_id: int) -> str | None:
        if not 1 <= twin_id <= TWIN_ID_MAX or (found := await self._read_name(f"/twins/{twin_id}/name")) is None:
            return None
        signed, twin = found
        if twin.id != twin_id:
            raise self._dishonest(f"asked for the name of twin {twin_id}, it served that of twin {twin.id}")
        return signed.name if signed.belongs_to(twin, int(time.time())) else None

    async def _read_name(self, path: str) -> tuple[SignedName, Twin] | None:
        """Fetch a signed name and its twin; `None` if there is none.

        The signatures are verified. The caller checks that the name's key belongs to the twin: it may be revoked.
        """
        reply = await self.hosts.request("GET", path)
        if reply.status == 404 and reply.error is not None:
            return None
        if reply.status != 200:
            raise self._unusable(reply)
        try:
            signed = SignedName.from_json(reply.body)
            signed.verify()
        except (BadRequest, InvalidSignature) as error:
            raise self._dishonest(f"a name is malformed or forged ({error})") from None
        return signed, await self._checked(self._parse(reply.body.get("twin")))

    async def watch(self) -> AsyncIterator[Twin]:
        async for record in self._feed.records(lambda: self._on_recovery()):
            try:
                twin = await self._checked(self._parse(record), remember=False)
            except RegistryUnavailable:
                continue  # already logged; the other records may be valid
            yield twin

    async def excluded(self) -> list[Exclusion]:
        return await self._feed.excluded()

    def report_exclusions(self, exclusions: Exclusions) -> None:
        self._feed.exclusions = exclusions

    async def listed(self, after: int, limit: int) -> list[int]:
        body = await self._read("/twins", {"after": str(after), "limit": str(limit)}, limit * RECORD_BYTES_MAX)
        match body:
            case {"twins": list(records)} if len(records) <= limit:
                ids = [record.get("id") for record in records if isinstance(record, dict)]
                return [twin_id for twin_id in ids if type(twin_id) is int and 1 <= twin_id <= TWIN_ID_MAX]
        raise RegistryUnavailable(f"{self.hosts.base} does not list its twins")

    def recall(self, twin: Twin) -> None:
        for key in (twin.account, *(key.key for key in twin.keys)):
            self._own_records.setdefault(key, twin)

    def remember(self, known: "KnownTwins", names: Sequence[str] = ()) -> None:
        self._known = known.under(names or [self.hosts.audience])
        self._name_pins = self._known.name_pins()

    def known_twins(self) -> "KnownTwins | None":
        return self._known

    def name_pins(self) -> NamePins:
        return self._name_pins

    def on_contradiction(self, call: Callable[[int], None]) -> None:
        self._contradiction_listeners.append(call)

    def on_return(self, call: Callable[[], None]) -> None:
        self._on_recovery = call

    async def close(self) -> None:
        await self.hosts.close()

    async def _put_once(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin | None:
        """Make one attempt to create or update the signer's record; return `None` on a write conflict.

        After data loss or a restore, the host may have no record or an older one. The record is then written again,
        under the same id if possible, since peers know the twin by its id.
        """
        record = await self._fetch_by_account(signer.account)
        before = self._own_records.get(signer.account)
        now = None if record is None else record.twin
        known = before if now is None or (before and before.id == now.id and before.version > now.version) else now
        if known is not None and known.account != signer.account:
            if record is None or known is not now:
                record = await self._restore(known)
            return await self._with_working_key(record, signer.account, relays)
        same = now is not None and (now.relays, now.public_key) == (relays, public_key)
        if now is not None and same and (known or now).keys == now.keys and now.version >= self._pins.version(now.id):
            return await self._record_as_own(now)
        twin_id = await self._claim(signer) if known is None else known.id
        twin, reply = await self._write(twin_id, known, signer, relays, public_key)
        if now is None and before is not None and reply.status == _NOT_YOURS:  # the id was given to another account
            twin, reply = await self._write(await self._claim(signer), None, signer, relays, public_key)
        if reply.status == _CONFLICT:
            return None
        self._accepted(reply)
        if reply.provisional:
            text = "this id is provisional: others see the twin once it has connected with --relay-ticket-file"
            event(_LOG, logging.WARNING, text, twin=twin.id)
        return await self._record_as_own(twin)

    async def _restore(self, twin: Twin) -> SignedTwin:
        """Upload the saved signed copy of this client's own record to a host that lost it, and return that copy.

        The client cannot sign a new record: it holds only a delegated (working) key, not the twin's root key.
        """
        if not twin.signed:
            raise RegistryRefused(f"the registry has lost the keys of twin {twin.id}: run `rmb-peer keys rotate` again")
        record = self._parse(json.loads(twin.signed))
        await self.put_keys(record)
        return record

    async def _with_working_key(self, record: SignedTwin, key: bytes, relays: frozenset[str]) -> Twin:
        twin = self._own_records[key] = _with_copy(record)
        await self._checked(record)
        if twin.relays != relays:
            text = "our record lists other relays, and only its root can change that: `rmb-peer twin update`"
            event(_LOG, logging.WARNING, text, twin=twin.id, recorded=sorted(twin.relays), ours=sorted(relays))
        return twin

    async def _fetch_by_account(self, account: bytes) -> SignedTwin | None:
        """Fetch the record of the twin that signs with the key `account`; return `None` if there is none.

        The key may be the twin's account or one of its delegated (working) keys. The record's signature is verified,
        but the record is not compared with the account and version seen earlier for that twin.
        """
        reply = await self.hosts.request("GET", f"/accounts/{account.hex()}")
        if isinstance(reply.body, dict) and reply.body.get("deleted") is True:
            raise AccountDeleted(reply.error or "the registry's operator has deleted the twin of this key")
        if (body := self._body_of(reply)) is None:
            return None
        record = self._parse(body)
        if (why := why_not_valid(record.twin, account, int(time.time()))) is not None:
            if body.get("former") is True:
                raise RegistryRefused(why)
            raise self._dishonest(f"asked for account {account.hex()}, it served another one's record")
        try:
            record.verify()
        except InvalidSignature as error:
            raise self._dishonest(f"the record of twin {record.twin.id} is forged ({error.detail})") from None
        return record

    async def _write(
        self, twin_id: int, known: Twin | None, signer: Signer, relays: frozenset[str], public_key: bytes | None
    ) -> tuple[Twin, Reply]:
        """Sign and upload a twin's record, with a version above all seen so far; return the record and the HTTP
        response.

        `known` is the previous record, if any; its working and root keys are carried over.
        """
        version = 1 + max(known.version if known is not None else 0, self._pins.version(twin_id))
        if version > VERSION_MAX:
            raise RegistryRefused(f"the record of twin {twin_id} has the last version there is: use a new key")
        twin = Twin(twin_id, signer.account, relays, public_key, version)
        if known is not None:
            twin = replace(twin, keys=known.keys, roots=known.roots)
        return twin, await self.hosts.request("PUT", f"/twins/{twin_id}", body=sign_twin(twin, signer).to_json())

    async def _record_as_own(self, twin: Twin) -> Twin:
        self._own_records[twin.account] = twin
        self._pins.accept(twin)
        if self._known is not None:
            await self._known.note(twin, None)
        return twin

    async def _claim(self, signer: Signer) -> int:
        claim = Claim.make(signer, self.hosts.audience, self._chosen_name)
        reply = await self.hosts.request("POST", "/twins", body=claim.to_json())
        if reply.status == _CONFLICT and reply.error is not None:
            raise NameTaken(reply.error)
        self._accepted(reply)
        twin_id = reply.body.get("id") if isinstance(reply.body, dict) else None
        if type(twin_id) is not int or not 1 <= twin_id <= TWIN_ID_MAX:
            raise self._unusable(reply)
        return twin_id

    async def _read(self, path: str, query: dict[str, str] | None = None, bytes_max: int = 64 * 1024) -> Any:
        """Send a GET to the registry and return the JSON body, or `None` if the resource is reported as absent.

        `bytes_max` limits the size of the response.
        """
        return self._body_of(await self.hosts.request("GET", path, query=query, answer_bytes_max=bytes_max))

    def _body_of(self, reply: Reply) -> Any:
        if reply.status == 404 and isinstance(reply.body, dict) and reply.body.get("absent") is True:
            return None  # any other 404 comes from a server that is not a registry
        if reply.status != 200:
            raise self._unusable(reply)
        return reply.body

    def _accepted(self, reply: Reply) -> None:
        if reply.status in _OK:
            return
        if 400 <= reply.status < 500 and reply.status not in _AGAIN_LATER and reply.error is not None:
            raise RegistryRefused(f"{self.hosts.base} refused: {reply.error}")
        raise self._unusable(reply)

    def _unusable(self, reply: Reply) -> RegistryUnavailable:
        return unusable(self.hosts.base, reply)

    def _parse(self, value: Any) -> SignedTwin:
        try:
            return SignedTwin.from_json(value)
        except BadRequest as error:
            raise self._dishonest(f"a record cannot be read: {error}") from None

    async def _checked(self, record: SignedTwin, *, asked_knowing: int | None = None, remember: bool = True) -> Twin:
        """Verify a record from the registry, and return the twin's latest record.

        The signature must be valid, and the record must not contradict earlier ones. The twin's remembered account and
        version (its pin) are updated. If the host served an outdated record, it is sent the newer one.

        `asked_knowing` is the pinned version when the request was sent. `remember` says whether to pin a twin not seen
        before.
        """
        twin_id = record.twin.id
        store = self._known
        known = None if store is None else (await store.read([twin_id])).get(twin_id)
        try:
            twin = self._pins.check(record, asked_knowing=asked_knowing, remember=remember, known=known)
        except Dishonest as error:
            if not isinstance(error, Contradiction):
                raise self._dishonest(str(error)) from None
            pin = known or self._pins.pin(twin_id)
            if pin is not None and (newer := await self._newer.send_back(error.twin, pin, store)) is not None:
                return await self._checked(newer, asked_knowing=pin.version, remember=remember)
            if store is not None:
                await store.contradicted(error.twin)
            for tell in self._contradiction_listeners:
                tell(twin_id)
            raise TwinChanged(self._dishonest(str(error)).detail) from None
        if store is not None and (remember or known is not None):
            await store.note(twin, known)
        if self._pins.pin(twin_id) == Pin.of(record.twin):
            await self._newer.note(record, store)
        for key, ours in self._own_records.items():  # so that a revoked key is never restored after data loss
            if ours.id == twin_id and ours.version < record.twin.version and (ours.keys or record.twin.keys):
                self._own_records[key] = _with_copy(record)
                self._on_recovery()
        return twin

    def _advice(self, twin_id: int) -> str:
        return until_restart(twin_id) if self._known is None else self._known.advice(twin_id)

    async def _is_outdated(self, value: Any) -> bool:
        """Return whether a record from a copy of the registry is behind, or differs from, what this client knows."""
        if not isinstance(value, dict) or "id" not in value:
            return False
        twin = self._parse(value).twin
        pins = [self._pins.pin(twin.id), *(Pin.of(own) for own in self._own_records.values() if own.id == twin.id)]
        if self._known is not None:
            pins.append((await self._known.read([twin.id])).get(twin.id))
        return any(pin and (twin.version < pin.version or not twin.descends_from(pin.account)) for pin in pins)

    def _dishonest(self, reason: str) -> RegistryUnavailable:
        event(_LOG, logging.ERROR, "the registry's answer is refused", registry=self.hosts.base, reason=reason)
        return RegistryUnavailable(f"an answer of {self.hosts.base} is refused: {reason}")
