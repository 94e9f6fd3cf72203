"""The REST API of a hosted registry, under `/registry/v1` (schemas/registry.openapi.yaml).

| Request | Response |
|---|---|
| `POST /twins` with a signed claim | 201 or 200 `{"id": n}` |
| `PUT /twins/{id}` with a signed record | 201 or 200, the record |
| `GET /twins/{id}`, `GET /accounts/{hex or SS58}` | the record, or 404 |
| `PUT /twins/{id}/name` with a signed name | 200, the name; 409 if it is taken |
| `GET /twins/{id}/name`, `GET /names/{name}` | the signed name with the record as `twin`, or 404 |
| `GET /twins?ids=1,2,3` | `{"twins": […]}`, those that exist |
| `GET /twins?after=ID&limit=N` | `{"twins": […], "next": id or null}`, by id |
| `GET /changes?after=N&limit=M&wait=S` | `{"feed": …, "next": n, "twins": […]}`, each twin at its latest change |
| `GET /changes?…&excluded=1` | also `"excluded": […]`, the twins that were deleted, suspended or let in again |
| `GET /excluded?after=ID&limit=N` | `{"excluded": […], "next": id or null}`, the deleted and suspended twins by id |

With `copy=1`, a page of twins or changes also has `names` and `public`, for a relay that keeps a copy; see `mirror`.

With `fresh=1` a GET is linearizable: it sees every write that any relay of a replicated registry has acknowledged.

Every error is a JSON object `{"error": text}` whose text explains the fix. A 404 for a twin that does not exist also
has `"absent": true`, which distinguishes it from the 404 of a server that is not a registry. Writes are authenticated
by their signatures. A closed relay responds to non-members with 401; see `access`. For requests without a ticket, see
`provisional`.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Any

import orjson
from aiohttp import web

from relay.limits.address_rates import AddressRates
from relay.limits.client_address import Network
from relay.registry.access import NotAMember, RegistryAccess, raise_if_refused
from relay.registry.errors import TwinDeleted
from relay.registry.feed import ChangeFeed
from relay.registry.provisional import ProvisionalIds
from relay.registry.rates import RegistryRates
from relay.registry.recovery import take_back
from relay.registry.responses import (
    Handler,
    Rejected,
    json_response,
    raw_json_response,
    twins_response,
    with_error_responses,
)
from relay.registry.store import (
    Claimed,
    IdNotYours,
    NameConflict,
    RegistryClosed,
    RegistryFull,
    RegistryStore,
    VersionNotGreater,
)
from relay.signin.admission import AdmissionRule
from relay.signin.token import ticket_of
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.ss58 import decode_account
from rmb_peer.protocol.twin_record import VERSION_MAX, SignedTwin, prekey_of_json
from rmb_peer.registry.base import RegistryRefused
from rmb_peer.registry.claim import Claim
from rmb_peer.registry.urls import REGISTRY_PATH

BODY_BYTES_MAX = 16 * 1024
"""Maximum size of the body of a registry request.

A twin record that lists four relays with names of the maximum length is about 1.5 KiB, plus whitespace.
"""

BODY_WAIT_S_MAX = 10.0
"""Seconds within which the body of a registry request must arrive; otherwise the response is a 408."""

PAGE_MAX = 1000
PAGE_DEFAULT = 100
"""Number of twin records per page if the request gives no `limit`.

Even a page of the maximum size, `PAGE_MAX`, stays below 2 MiB.
"""

IDS_MAX = 100
"""Maximum number of twins in an `ids=` list: a URL of about 1 KiB, which every proxy accepts."""

WAIT_S_MAX = 50
"""Maximum duration of a long poll for changes; proxies time out after 60 s."""

WAITING_MAX = 1_000
"""Default maximum of concurrent long polls for registry changes; further requests return without waiting."""

WAITING_RESERVED = 100
"""Number of the `WAITING_MAX` concurrent long polls that are reserved for other relays.

Gateways send `background=1` with their long polls, and so cannot use this reserve.
"""

CLAIMS_PER_MINUTE = 10.0
"""Maximum requests for a twin id per minute from one IP address, so that one client cannot use up all ids."""

PROVISIONAL_PER_MINUTE = 600.0
"""Maximum number of twin ids reserved per minute for all clients that register without the required ticket.

Ids are never reused. At this rate, it takes 13 years to run out of ids.
"""

WRITES_PER_MINUTE = 300.0
"""Maximum writes of twin records per minute from one IP address. They are limited because every change is propagated to
all gateways.

When all gateways of a site restart, each writes its record once.
"""

READS_PER_MINUTE = 6000.0
"""Rate limit for registry reads from one IP address, in cost units per minute.

Each request costs ten units, and a read of many records costs one more unit per record. This allows ten lookups a
second, or about six pages of 1,000 records a minute.
"""

PassOn = Callable[[str, str, Any], Awaitable[web.Response]]
"""A function that sends a write to another registry, given its method, path and JSON body, and returns the response."""

_NAMES_SHOWN_MAX = 5
_EXCLUSIONS_PER_RECORD = 20  # an exclusion is small, and a client must get them all


def add_registry_routes(
    app: web.Application,
    store: RegistryStore,
    *,
    audience_names: Collection[str],
    claim_limit: AddressRates | None = None,
    client_address: Callable[[web.Request], str] | None = None,
    clock: Callable[[], float] = time.monotonic,
    admission: AdmissionRule | None = None,
    uncounted: Collection[Network] = (),
    access: RegistryAccess | None = None,
    provisional: ProvisionalIds | None = None,
    waiting_max: int | None = None,
    pass_on: PassOn | None = None,
) -> None:
    """Serve `store` under `/registry/v1`.

    Args:
        app: the application to extend; it must not be running yet.
        store: the twin records.
        audience_names: the names of this registry, `host` or `host:port` as returned by `names.relay_of_url`. Read on
            each claim, so a port that is known only after listening may be added later.
        claim_limit: the per-address rate limit on claims; `None` for the default.
        client_address: returns a request's client address; `None` uses the connection's. Behind a reverse proxy it must
            return the address that the proxy reports.
        clock: returns monotonic seconds.
        admission: which twins may have an id and a record; `None` allows all.
        uncounted: networks that are exempt from the read and write rate limits.
        access: checks tickets and read permission; `None` allows all clients to read.
        provisional: the pool for claims without a ticket; `None` rejects such claims.
        waiting_max: the maximum number of concurrent long polls; `None` for `WAITING_MAX`.
        pass_on: receives all writes, if `store` is a copy.
    """
    claims = claim_limit or AddressRates(CLAIMS_PER_MINUTE)
    reserved, writes, reads = map(AddressRates, (PROVISIONAL_PER_MINUTE, WRITES_PER_MINUTE, READS_PER_MINUTE))
    limits = RegistryRates(claims, reserved, writes, reads, client_address or _remote, clock, uncounted)
    api = _RegistryApi(store, audience_names, limits, admission or AdmissionRule(), access, provisional, waiting_max)
    app.on_shutdown.append(api.stop_waiting)
    routes: dict[str, dict[str, Handler]] = {
        "/twins": {"GET": api.list_twins, "POST": api.claim},
        "/twins/{id}": {"GET": api.twin, "PUT": api.store},
        "/twins/{id}/prekey": {"PUT": api.store_prekey},
        "/twins/{id}/name": {"GET": api.name_of, "PUT": api.store_name},
        "/names/{name}": {"GET": api.named},
        "/accounts/{account}": {"GET": api.account},
        "/changes": {"GET": api.changes},
        "/excluded": {"GET": api.excluded},
    }
    for path, handlers in routes.items():
        if pass_on is not None:
            handlers |= dict.fromkeys(handlers.keys() - {"GET"}, partial(api.pass_on, pass_on, path))
        resource = app.router.add_resource(REGISTRY_PATH + path)
        for method, handler in handlers.items():
            resource.add_route(method, with_error_responses(handler))
        resource.add_route("*", with_error_responses(_method_not_allowed(sorted(handlers))))
    app.router.add_route("*", REGISTRY_PATH + "{rest:(/.*)?}", with_error_responses(_no_such_path))


class _RegistryApi:
    def __init__(
        self,
        store: RegistryStore,
        audience_names: Collection[str],
        limits: RegistryRates,
        admission: AdmissionRule,
        access: RegistryAccess | None,
        provisional: ProvisionalIds | None,
        waiting_max: int | None,
    ) -> None:
        self._provisional = provisional
        self._store = store
        self._audience_names = audience_names
        self._limits = limits
        self._admission = admission
        self._access = access
        self._waiting_max = waiting_max
        self._feed = ChangeFeed(store)

    async def stop_waiting(self, _: web.Application) -> None:
        """Complete all pending long polls, because the relay is shutting down."""
        await self._feed.close()

    async def pass_on(self, send: PassOn, path: str, request: web.Request) -> web.Response:
        """Handle a write to a copy: pass it on. The response may contain a record, so the read rules apply."""
        if "id" in request.match_info:
            path = path.format(id=_twin_id(request.match_info["id"]))
        (self._limits.claim if request.method == "POST" else self._limits.write)(request)
        await self._check_read(request)
        return await send(request.method, path, await _read_json(request))

    async def claim(self, request: web.Request) -> web.Response:
        """Handle `POST /twins`: allocate an id for an account, or return the one that it has."""
        self._limits.claim(request)
        claim = Claim.from_json(await _read_json(request))
        if claim.audience not in self._audience_names:
            names = ", ".join(sorted(self._audience_names)[:_NAMES_SHOWN_MAX]) or "no name at all"
            raise Rejected(403, f"the claim is made out to another registry; this one is known as {names}")
        claim.verify()
        await self._store.exclusions.check(claim.account)  # before it can use up an invitation
        if owners := self._admission.now.accounts:
            await self._store.keep_for_owners(owners, claim.account)
        try:
            claimed = await self._provisional_id(request, claim.account) or await self._claim(request, claim.account)
        except (RegistryFull, RegistryClosed) as error:
            raise Rejected(403, error.detail) from None
        return json_response(201 if claimed.new else 200, {"id": claimed.id})

    async def _claim(self, request: web.Request, account: bytes) -> Claimed:
        invited = await self._store.id_of(account) is None and await self._by_ticket(request, None, account)
        claimed = await self._store.claim(account, may_be_new=invited or not self._admission.closed)
        if invited:
            await self._by_ticket(request, claimed.id, account)
        return claimed

    async def _provisional_id(self, request: web.Request, account: bytes) -> Claimed | None:
        """Return the account's provisional twin id, which is only reserved until the client presents a ticket.

        Allocate one if the account is new and a required ticket is missing. Return `None` if no provisional id applies;
        the caller then handles the request as an ordinary registration.
        """
        if self._provisional is None:
            return None
        if (twin_id := await self._provisional.id_of(account)) is not None:
            return Claimed(twin_id, False)
        lacks_ticket = self._admission.closed and self._admission.takes_ticket(None) and ticket_of(request) is None
        if lacks_ticket and await self._store.id_of(account) is None:
            return await self._provisional.add(account, self._limits.provisional(request))
        return None

    async def _provisional_record(self, request: web.Request, record: SignedTwin, status: int) -> web.Response:
        """Respond with the record of a twin whose id is only reserved (provisional), and confirm the id if possible.

        The id becomes permanent if the request has a valid ticket, or if the relay no longer requires one. If a
        required ticket is still missing, the response is marked as `provisional`.
        """
        assert self._provisional is not None
        if (ticket := ticket_of(request)) is None and self._admission.closed:
            return json_response(status, record.to_json() | {"provisional": True})
        raise_if_refused(await self._provisional.confirm(record, ticket))
        return json_response(status, record.to_json())

    async def store(self, request: web.Request) -> web.Response:
        """Handle `PUT /twins/{id}`: store a record signed by its twin."""
        twin_id = _twin_id(request.match_info["id"])
        self._limits.write(request)
        record = SignedTwin.from_json(await _read_json(request))
        if record.twin.id != twin_id:
            raise BadRequest(f"the record has id {record.twin.id}, and the path names {twin_id}: make them equal")
        await self._store.exclusions.check(twin_id, record.twin.account)
        if self._provisional is not None and await self._provisional.keep(record):
            return await self._provisional_record(request, record, 201)
        if not self._admission.has_place(twin_id):
            record.verify()
            accounts = (record.twin.account, *(root.account for root in record.twin.roots[-1:]))
            is_owner = twin_id in [await self._store.id_of(account) for account in accounts]
            if not (is_owner and await self._by_ticket(request, twin_id, record.twin.account)):
                raise _not_admitted(twin_id)
        try:
            try:
                first = await self._store.store(record)
            except IdNotYours:
                if record.twin.version == 1:
                    raise
                self._limits.claim(request)
                by_ticket = partial(self._by_ticket, request, account=record.twin.account)
                first = await take_back(self._store, self._admission.now, record, by_ticket)
        except IdNotYours as error:
            raise Rejected(403, f"{error.detail} (POST {REGISTRY_PATH}/twins)") from None
        except VersionNotGreater as error:
            raise Rejected(409, error.detail, version=error.current) from None
        return json_response(201 if first else 200, record.to_json())

    async def store_prekey(self, request: web.Request) -> web.Response:
        """Handle `PUT /twins/{id}/prekey`: store the twin's new short-lived public encryption key (prekey), and return
        its updated record.
        """
        twin_id = _twin_id(request.match_info["id"])
        self._limits.write(request)
        await self._store.exclusions.check(twin_id)
        await self._check_read(request)
        try:
            await self._store.store_prekey(twin_id, prekey_of_json(await _read_json(request)))
        except IdNotYours as error:
            raise Rejected(403, error.detail) from None
        return await self._record(twin_id)

    async def store_name(self, request: web.Request) -> web.Response:
        """Handle `PUT /twins/{id}/name`: store a site name signed by its twin."""
        twin_id = _twin_id(request.match_info["id"])
        self._limits.write(request)
        await self._store.exclusions.check(twin_id)
        await self._check_read(request)
        signed = SignedName.from_json(await _read_json(request))
        if signed.twin_id != twin_id:
            raise BadRequest(f"the name has id {signed.twin_id}, and the path names {twin_id}: make them equal")
        try:
            twin = await self._store.check_name(signed)
            if not (self._admission.has_place(twin_id) or await self._by_ticket(request, twin_id, twin.account)):
                raise _not_admitted(twin_id)
            await self._store.store_name(signed, twin)
        except NotAMember:
            raise
        except RegistryRefused as error:
            raise Rejected(409 if isinstance(error, NameConflict) else 403, error.detail) from None
        return json_response(200, signed.to_json())

    async def name_of(self, request: web.Request) -> web.Response:
        """Handle `GET /twins/{id}/name`: return the twin's signed site name and its record."""
        twin_id = _twin_id(request.match_info["id"])
        await self._check_read(request)
        if (found := await self._name_and_record(twin_id)) is None:
            raise await self._absent(twin_id, f"twin {twin_id} has no name here")
        return json_response(200, found)

    async def named(self, request: web.Request) -> web.Response:
        """Handle `GET /names/{name}`: return the signed site name and the record of its twin."""
        name = check_site_name(request.match_info["name"])
        await self._check_read(request)
        twin_id = await self._store.id_of_name(name)
        found = None if twin_id is None else await self._name_and_record(twin_id)
        if found is None or found["name"] != name:  # the twin may just have been renamed
            raise Rejected(404, f"no site is named {name} here", absent=True)
        return json_response(200, found)

    async def _name_and_record(self, twin_id: int) -> dict[str, Any] | None:
        signed = (await self._store.signed_names([twin_id])).get(twin_id)
        if signed is None or (record := await self._store.signed(twin_id)) is None:
            return None
        return signed.to_json() | {"twin": record.to_json()}

    async def twin(self, request: web.Request) -> web.Response:
        """Handle `GET /twins/{id}`: return the twin's record."""
        twin_id = _twin_id(request.match_info["id"])
        await self._check_read(request)
        return await self._record(twin_id)

    async def _record(self, twin_id: int) -> web.Response:
        record = await self._store.record(twin_id)
        if record is None:
            raise await self._absent(twin_id, f"there is no twin {twin_id} here")
        return raw_json_response(200, record)

    async def _absent(self, twin: int | bytes, text: str) -> Rejected:
        """Return the 404 for an id or key without a record, which says so if its twin was deleted."""
        if (twin_id := await self._store.exclusions.deleted_twin(twin)) is None:
            return Rejected(404, text, absent=True)
        return Rejected(404, TwinDeleted(twin_id).detail, absent=True, deleted=True)

    async def account(self, request: web.Request) -> web.Response:
        """Handle `GET /accounts/{hex or SS58}`: return the record of the account's twin."""
        try:
            account = decode_account(request.match_info["account"])
        except ValueError as error:
            raise BadRequest(str(error)) from None
        await self._check_read(request, about=account)
        twin_id = await self._store.id_of_signer(account)
        if twin_id is None and (former := await self._store.by_other_key(account)) is not None:
            return json_response(200, former.to_json() | {"former": True})
        record = None if twin_id is None else await self._store.record(twin_id)
        if record is not None:
            return raw_json_response(200, record)
        pool, access = self._provisional, self._access
        if pool and access and (twin_id := await pool.id_of(account)) and (own := await pool.record(twin_id)):
            if access.account_of(request) == account:
                return await self._provisional_record(request, own, 200)
            raise Rejected(404, "this account has a provisional id only", absent=True, provisional=True)
        raise await self._absent(account, "there is no twin of this account here")

    async def list_twins(self, request: web.Request) -> web.Response:
        """Handle `GET /twins`: return the records listed in `ids`, or one page of all records."""
        if "ids" in request.query:
            ids = _ids(request.query["ids"])
            await self._check_read(request, len(ids))
            return twins_response(await self._store.records(ids))
        limit = _number(request, "limit", PAGE_DEFAULT, 1, PAGE_MAX)
        after = _number(request, "after", 0, 0, TWIN_ID_MAX)
        await self._check_read(request, limit)
        records, following = await self._store.record_page(after, limit)
        return twins_response(records, next=following, **await self._for_copy(request, records))

    async def changes(self, request: web.Request) -> web.Response:
        """Handle `GET /changes`: return the registry's changes after the change number `after`.

        Without `after`, return only the current change number. With `wait`, long-poll for up to that many seconds until
        there is a change. With `routine=0`, new twins and daily prekeys may be left out; see `feed`.
        """
        limit = _number(request, "limit", PAGE_DEFAULT, 1, PAGE_MAX)
        after = _number(request, "after", 0, 0, VERSION_MAX) if "after" in request.query else None
        wait_s = _number(request, "wait", 0, 0, WAIT_S_MAX)
        reserved = WAITING_RESERVED * _number(request, "background", 0, 0, 1)
        routine = bool(_number(request, "routine", 1, 0, 1))
        excluded = bool(_number(request, "excluded", 0, 0, 1))
        await self._check_read(request)
        if _number(request, "fresh", 0, 0, 1):
            self._store.stir()
        if self._feed.waiting >= (self._waiting_max or WAITING_MAX) - reserved:
            wait_s = 0
        changes = await self._feed.poll(
            after, limit, routine=routine, wait_s=wait_s, is_gone=lambda: request.transport is None, excluded=excluded
        )
        self._limits.read_more(request, len(changes.records))
        more = {"excluded": [orjson.loads(one.entry) for one in changes.excluded]} if excluded else {}
        for_copy = await self._for_copy(request, changes.records)
        return twins_response(changes.records, feed=changes.feed, next=changes.next, **more, **for_copy)

    async def _for_copy(self, request: web.Request, records: list[bytes]) -> dict[str, Any]:
        """Return the fields that `copy=1` adds to a page with these records."""
        if not _number(request, "copy", 0, 0, 1):
            return {}
        names = await self._store.signed_names([orjson.loads(record)["id"] for record in records])
        public = self._access is None or await self._access.is_public()
        return {"names": [signed.to_json() for signed in names.values()], "public": public}

    async def excluded(self, request: web.Request) -> web.Response:
        """Handle `GET /excluded`: return one page of the deleted and suspended twins."""
        limit = _number(request, "limit", PAGE_DEFAULT, 1, PAGE_MAX)
        after = _number(request, "after", 0, 0, TWIN_ID_MAX)
        await self._check_read(request)
        entries, following = await self._store.exclusions.page(after, limit)
        self._limits.read_more(request, len(entries) // _EXCLUSIONS_PER_RECORD)
        return json_response(200, {"excluded": list(map(orjson.loads, entries)), "next": following})

    async def _check_read(self, request: web.Request, records_max: int = 0, about: bytes | None = None) -> None:
        self._limits.read(request, records_max)
        if self._access is not None:
            await self._access.check_reader(request, about)
        if _number(request, "fresh", 0, 0, 1):
            await self._store.catch_up()

    async def _by_ticket(self, request: web.Request, twin_id: int | None, account: bytes) -> bool:
        """Return whether the request is admitted by its ticket.

        Return false without a check if registration needs no ticket, or if the twin is suspended. Otherwise, raise
        `NotAMember` if the ticket is missing or invalid.
        """
        if self._access is None or not (self._admission.closed and self._admission.takes_ticket(twin_id)):
            return False
        await self._access.check_member(request, twin_id, account)
        return True


def _not_admitted(twin_id: int) -> Rejected:
    return Rejected(403, f"twin {twin_id} is not admitted to this relay: ask its operator to be added")


def _method_not_allowed(methods: list[str]) -> Handler:
    allowed = ", ".join(methods)

    async def refuse(request: web.Request) -> web.Response:
        raise Rejected(405, f"{request.method[:20]} does not work here: use {allowed}", {"Allow": allowed})

    return refuse


async def _no_such_path(request: web.Request) -> web.Response:
    raise Rejected(404, "no such path: there are /twins, /twins/{id}, /accounts/{account}, /names/{name} and /changes")


async def _read_json(request: web.Request) -> Any:
    """Read and parse a JSON request body, enforcing the size limit regardless of the request's headers."""
    body = bytearray()
    try:
        async with asyncio.timeout(BODY_WAIT_S_MAX):
            while piece := await request.content.readany():
                body += piece
                if len(body) > BODY_BYTES_MAX:
                    raise Rejected(413, f"the body is longer than {BODY_BYTES_MAX} bytes")
    except TimeoutError:
        raise Rejected(408, f"the body did not arrive within {BODY_WAIT_S_MAX:g} s") from None
    try:
        return orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise BadRequest(f"the body is not JSON: {error}") from None


def _twin_id(text: str) -> int:
    if not (text.isascii() and text.isdigit()) or len(text) > 10 or not 1 <= int(text) <= TWIN_ID_MAX:
        raise BadRequest(f"{text[:20]!r} is not a twin id: expected a number from 1 to {TWIN_ID_MAX}")
    return int(text)


def _ids(text: str) -> list[int]:
    parts = text.split(",", IDS_MAX)
    if len(parts) > IDS_MAX:
        raise BadRequest(f"`ids` may name at most {IDS_MAX} twins")
    return [_twin_id(part) for part in parts]


def _number(request: web.Request, name: str, default: int, least: int, most: int) -> int:
    text = request.query.get(name, str(default))
    if not (text.isascii() and text.isdigit()) or len(text) > 16 or not least <= int(text) <= most:
        raise BadRequest(f"`{name}` must be a number from {least} to {most}")
    return int(text)


def _remote(request: web.Request) -> str:
    return request.remote or ""
