"""The routes of a named network's directory, under `/registry/v1/network` (spec directory 4)."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from aiohttp import web

from relay.directory.store import EVERY_CHANNEL, PAGE, SITE_CHANNEL, DirectoryStore
from relay.monitoring.metrics import Metrics
from relay.network.callers import Callers
from relay.network.partners.guest_routes import Guests
from relay.network.turned_away import TurnedAway
from relay.registry.access import NotAMember, RegistryAccess
from relay.registry.changes import ENTRIES_MAX
from relay.registry.entry_feed import EntryFeed
from relay.registry.errors import TwinDeleted
from relay.registry.feed import RECENT_MAX
from relay.registry.interfaces import Routes
from relay.registry.parsing import parse_twin_id, query_number, read_json
from relay.registry.rates import RegistryRates
from relay.registry.reads import RegistryReads
from relay.registry.responses import Rejected, json_array, json_response
from relay.registry.store import RegistryStore
from rmb_peer.protocol.directory.entry import Entry, is_channel
from rmb_peer.protocol.directory.facts import Relay, Site, Suspension, fact_of, removal_place, site_place
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.protocol.twin_record import VERSION_MAX

CHANNELS_MAX = 100
"""Maximum number of channels that one request names."""

POSTED_BYTES_MAX = 1024 * 1024
"""Maximum size of the body of `POST /network/entries`, which has at most `PAGE` entries."""

_UNKNOWN_SITE = (
    "rejected a site that the directory does not list. After a restore, it returns by itself. After `replace-key`, "
    "run `rmb-peer join` there with a new invitation"
)


@dataclass(frozen=True, slots=True)
class ServedNetwork:
    """The network whose directory a registry serves.

    Attributes:
        directory: in the same Redis as the registry.
        key: the network's public key.
        metrics: counts the requests with an entry that the signing key has not signed.
        guests: the sites of partners.
        learn: `LiveDirectory.learn`. Without it, `key` stays the signing key.
        on_reset: that of `LiveDirectory`.
        invited: `InvitedRates.take`.
    """

    directory: DirectoryStore
    key: bytes
    metrics: Metrics = field(default_factory=Metrics)
    guests: Guests | None = None
    learn: Callable[[Sequence[Entry]], Awaitable[NetworkKeys]] | None = None
    on_reset: list[Callable[[], None]] = field(default_factory=list)
    invited: Callable[[web.Request], Awaitable[bool]] | None = None

    def handlers(
        self, store: RegistryStore, limits: RegistryRates, access: RegistryAccess | None, waiting_max: int | None
    ) -> tuple[RegistryReads, Routes]:
        """Return the registry's reads, which include the directory's entries, and the directory's own routes."""
        directory = DirectoryRoutes(self, store, limits, access, waiting_max)
        return directory.reads, directory.routes()


class DirectoryRoutes:
    """Responds to the requests for a directory.

    Attributes:
        entries: the recent entries, for long polls.
        callers: `None` if requests are not authenticated.
        reads: the other reads of the registry, whose long polls then include entries.
    """

    def __init__(
        self,
        network: ServedNetwork,
        records: RegistryStore,
        limits: RegistryRates,
        access: RegistryAccess | None,
        waiting_max: int | None,
    ) -> None:
        self._network = network
        self._directory = network.directory
        self._records = records
        self._limits = limits
        self._metrics = network.metrics
        self._metrics.directory_forged = 0
        self._access = access
        self._turned_away = TurnedAway(network.metrics, "unknown_site", _UNKNOWN_SITE)
        self._verifying = asyncio.Lock()  # occupy only one of the event loop's threads
        self.entries = EntryFeed(network.directory, RECENT_MAX)
        self.callers = None if access is None else Callers(records, network.directory, access, limits, network.invited)
        if self.callers is not None:
            network.on_reset.append(self.callers.forget)
        self.reads = RegistryReads(records, limits, access, waiting_max, directory=self)

    def routes(self) -> Routes:
        """Return the handlers by path and method."""
        return {
            "/network/sites/{id}": {"GET": self._site},
            "/network/names/{name}": {"GET": self._named},
            "/network/entries": {"GET": self._page, "POST": self._merge},
            "/network/digests": {"GET": self._digests},
        }

    def channels(self, request: web.Request, name: str) -> frozenset[str]:
        """Return the channels in a query parameter, none if it is missing, or raise `BadRequest`."""
        if not (text := request.query.get(name)):
            return frozenset()
        channels = text.split(",", CHANNELS_MAX)
        if len(channels) > CHANNELS_MAX:
            raise BadRequest(f"`{name}` may name at most {CHANNELS_MAX} channels")
        if text != EVERY_CHANNEL and not all(map(is_channel, channels)):
            raise BadRequest(f"`{name}` must be `*`, or channels separated by commas, such as all,@shops")
        return frozenset(channels)

    def about_site(self, request: web.Request) -> str:
        """Return the further channel that the query parameter `site` selects for a poll."""
        return SITE_CHANNEL + str(parse_twin_id(request.query["site"]))

    async def _site(self, request: web.Request) -> web.Response:
        twin_id = parse_twin_id(request.match_info["id"])
        caller = await self.reads.check_read(request, about=await self._suspended_root(request, twin_id))
        if self._network.guests is not None and (guest := await self._network.guests.response(twin_id, caller)):
            return json_response(200, guest)
        return await self._about(twin_id)

    async def _suspended_root(self, request: web.Request, twin_id: int) -> bytes | None:
        """Return the signer if it is the root key of this site, which is suspended. It reads to change its keys."""
        caller = None if self.callers is None else await self.callers.identify(request)
        if caller is None or caller.twin_id != twin_id:
            return None
        is_suspended = Suspension(twin_id) in map(fact_of, await self._directory.get([Suspension(twin_id).place]))
        return caller.key if is_suspended and await self._records.id_of(caller.key) == twin_id else None

    async def _named(self, request: web.Request) -> web.Response:
        name = check_site_name(request.match_info["name"])
        await self.reads.check_read(request)
        if (twin_id := await self._directory.holder(name)) is None:
            raise Rejected(404, f"no site is named {name} in this network", absent=True)
        return await self._about(twin_id)

    async def _about(self, twin_id: int) -> web.Response:
        own = await self._directory.get([removal_place(twin_id), site_place(twin_id)])
        if own and own[0].place == removal_place(twin_id):
            text = TwinDeleted(twin_id, network=self._records.exclusions.network).detail
            raise Rejected(404, text, absent=True, deleted=True, entries=[own[0].to_json()])
        if not own or not isinstance(site := fact_of(own[0]), Site):
            raise Rejected(404, f"there is no site {twin_id} in this network", absent=True)
        entries = [entry.to_json() for entry in (*own, *await self._directory.labelled(f"groups:{twin_id}"))]
        record = await self._records.signed(twin_id)
        named = site.name is not None and await self._directory.holder(site.name) == twin_id
        return json_response(200, {"entries": entries, "twin": record and record.to_json(), "named": named})

    async def _page(self, request: web.Request) -> web.Response:
        if not (channels := self.channels(request, "channel")):
            raise BadRequest("`channel` is missing: name one, such as all or @shops")
        after = query_number(request, "after", 0, 0, VERSION_MAX)
        limit = query_number(request, "limit", PAGE, 1, ENTRIES_MAX)
        is_urgent = channels == {COMMON}
        caller = await self.reads.check_read(request, urgent=is_urgent)
        now = await self._records.changes(None, 1)
        if after > now.next:
            return json_response(200, {"feed": f"{now.feed}-restored", "entries": [], "next": after, "more": False})
        entries, following, more = await self._directory.stored_page(channels, after, now.next, limit)
        self._limits.read_more(request, 0, entries=len(entries), caller=caller, urgent=is_urgent)
        listed = json_array(entry.json for entry in entries)
        return json_response(200, {"feed": now.feed, "entries": listed, "next": following, "more": more})

    async def _digests(self, request: web.Request) -> web.Response:
        channels = sorted(self.channels(request, "channels") - {EVERY_CHANNEL})
        try:
            caller = await self.reads.check_read(request, urgent=True)
        except NotAMember:  # a running site begins each comparison with this request
            account = self._access.account_of(request) if self._access else None
            if account and await self._is_unknown(account):
                self._turned_away.note(account, address=request.remote)
            raise
        now = await self._records.changes(None, 1)
        digests = await self._directory.digests(channels)
        self._limits.read_more(request, 0, entries=len(digests), caller=caller, urgent=True)
        stale = {"stale": True} if self._records.is_cut_off else {}
        return json_response(200, {"feed": now.feed, "next": now.next, "digests": digests, **stale})

    async def _is_unknown(self, key: bytes) -> bool:
        return await self._records.id_of_signer(key) is None and not await self._directory.get([Relay(key, "").place])

    async def _merge(self, request: web.Request) -> web.Response:
        """Handle `POST /network/entries`.

        The entries before a forged one are kept, so that no signature of a new entry is verified twice.
        """
        caller = None if self.callers is None else await self.callers.identify(request)
        self._limits.post(request, caller)
        match await read_json(request, POSTED_BYTES_MAX):
            case {"entries": list(listed)} if len(listed) <= PAGE:
                pass
            case _:
                raise BadRequest(f"the body must be an object with `entries`, a list of at most {PAGE}")
        added = 0
        network = self._network
        entries = list(map(Entry.from_json, listed))
        keys = NetworkKeys(network.key) if network.learn is None else await network.learn(entries)
        # A client that has no entry of this network must not learn which entries this relay holds.
        is_genuine = not listed or bool(self._genuine(keys, entries[:1]))
        if is_genuine and (new := await self._directory.not_held(entries)):
            async with self._verifying:
                genuine = await asyncio.to_thread(self._genuine, keys, new)
            is_genuine = len(genuine) == len(new)
            if genuine and (added := len(await self._directory.receive(genuine))):
                self._records.stir()
        if not is_genuine:
            self._limits.forged(request, caller)
            self._metrics.directory_forged = (self._metrics.directory_forged or 0) + 1
            text = f"an entry is not signed by the key of this network, {keys.signing.hex()}: check the relay"
            stated = [entry.to_json() for entry in await self._directory.get([KEYS_PLACE])] if keys.generation else []
            raise Rejected(403, text, None, added=added, **({"entries": stated} if stated else {}))
        return json_response(200, {"added": added})

    def _genuine(self, keys: NetworkKeys, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return the entries before the first one that the signing key has not signed."""
        for at, entry in enumerate(entries):
            try:
                keys.verify(entry)
            except InvalidSignature:
                return entries[:at]
        return entries
