"""The built-in command `rmb.peers`: lists sites for local programs, and tests which of them are online."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

import orjson

from rmb_peer.endpoint.answers import Answer, ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.replies import TOO_MANY
from rmb_peer.protocol.causes import Cause
from rmb_peer.protocol.discovery import (
    LOOKUP_S_MAX,
    PEERS_COMMAND,
    Peer,
    PeerPage,
    PeersQuery,
    one_line,
    read_group,
    read_query,
)
from rmb_peer.protocol.errors import BadRequest, NoAnswer, NotAllowed, RmbError, UnknownBuiltin
from rmb_peer.protocol.names import FAIL_FAST
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.exclusions import DELETED
from rmb_peer.registry.group_members import GroupMembers
from rmb_peer.registry.site_names import SiteNames

LISTINGS_MAX = 4
"""Maximum number of `rmb.peers` requests that are processed at once."""

LIFETIME_S = 60
"""Lifetime of the response."""

_SLOW_REGISTRY = f"the registry did not respond within {LOOKUP_S_MAX:g} s"


class Peers:
    """The handler of `rmb.peers`. It responds only to the gateway's own twin, so a closed registry stays closed."""

    def __init__(
        self, endpoint: Endpoint, registry: Registry, names: SiteNames, groups: GroupMembers | None = None
    ) -> None:
        """Create the handler.

        Args:
            endpoint: sends the test requests.
            registry: lists and looks up twins.
            names: finds the names of twins. Twins that it knows are listed even if the registry does not list them.
            groups: knows the groups; without it, none are shown.
        """
        self._endpoint = endpoint
        self._registry = registry
        self._names = names
        self._groups = groups
        self._listings = asyncio.Semaphore(LISTINGS_MAX)

    async def answer(self, request: Arrival) -> Answer:
        """Respond with the page of sites that the request asks for.

        Raises:
            RmbError: the caller is another twin, the request is invalid, or too many are in progress.
        """
        if (command := request.envelope.request.command) != PEERS_COMMAND:  # handlers are chosen by prefix
            raise UnknownBuiltin(command)
        if request.source.twin != self._endpoint.who.twin_id:
            raise NotAllowed(request.source.twin, PEERS_COMMAND)
        if self._groups is not None and (group := read_group(request.payload)) is not None:
            try:
                members = list((await self._groups.of(group)).values())
            except RmbError as error:
                raise ErrorAnswer(error.code, str(error)) from None
            return Answer(orjson.dumps({"members": members}), "application/json", LIFETIME_S)
        try:
            query = read_query(request.payload)
        except ValueError as error:
            raise BadRequest(str(error)) from None
        if self._listings.locked():
            raise ErrorAnswer(TOO_MANY, f"{LISTINGS_MAX} lists of sites are already in progress: try again later")
        request.settle()  # the page can take seconds, and must not delay the acknowledgement of later messages
        async with self._listings:
            return Answer(orjson.dumps(await self.page(query)), "application/json", LIFETIME_S)

    async def page(self, query: PeersQuery) -> PeerPage:
        """List the sites that `query` selects, and test all of them concurrently."""
        twins = {self._endpoint.who.twin_id, *await self._known()}
        problem = None
        try:
            async with asyncio.timeout(LOOKUP_S_MAX):
                twins.update(await self._registry.listed(query.after, query.limit + 1))
        except (RegistryUnavailable, TimeoutError) as error:
            problem = one_line(str(error) or _SLOW_REGISTRY)
        wanted = sorted(twin for twin in twins if twin > query.after)
        pinned = self._names.pinned_names()
        tests = (self._peer(twin, query.timeout_s, pinned.get(twin, [])) for twin in wanted[: query.limit])
        peers = await asyncio.gather(*tests)
        return PeerPage(tuple(peers), peers[-1].twin if len(wanted) > query.limit else None, problem)

    async def _known(self) -> set[int]:
        """Return the named twins that have not been deleted, and of the guests only those that may be reached."""
        deleted = {one.twin_id for one in self._endpoint.gate.exclusions.current.values() if one.state == DELETED}
        twins = self._names.table().keys() - deleted
        if (guests := self._endpoint.guests) is None or not guests.has_partners:
            return twins
        await guests.confirm()
        return (twins - guests.known.keys()).union(guests.reachable())

    async def _peer(self, twin: int, timeout_s: float, pinned: list[str]) -> Peer:
        if pinned:
            self._names.expire(twin)  # it may have been renamed
        peer, name, groups = await asyncio.gather(self._test(twin, timeout_s), self._name(twin), self._groups_of(twin))
        if self._groups is not None and groups is not None:
            peer = replace(peer, groups=sorted(self._groups.local_groups(twin, name, groups)))
        earlier = ", ".join(one for one in pinned if one != name) if name else ""
        detail = one_line("; ".join(filter(None, (earlier and f"also known here as {earlier}", peer.detail)))) or None
        return replace(peer, name=name, own=twin == self._endpoint.who.twin_id, detail=detail)

    async def _groups_of(self, twin: int) -> Sequence[str] | None:
        if self._groups is None or (view := self._registry.network()) is None:
            return ()
        with suppress(RegistryUnavailable, TimeoutError):
            async with asyncio.timeout(LOOKUP_S_MAX):
                return await view.groups_of(twin)
        return None

    async def _name(self, twin: int) -> str | None:
        with suppress(TimeoutError):
            async with asyncio.timeout(LOOKUP_S_MAX):
                return await self._names.name_of(twin)
        return self._names.peek_name(twin)

    async def _test(self, twin: int, timeout_s: float) -> Peer:
        """Send `rmb.version` to a twin, with the tag that keeps relays from storing it, and describe the outcome."""
        try:
            async with asyncio.timeout(LOOKUP_S_MAX):
                await self._registry.get(twin)  # fills the cache, so that the lookup is not part of the round trip
        except (RegistryUnavailable, TimeoutError) as error:
            return Peer(twin, None, "unknown", detail=str(error) or _SLOW_REGISTRY)
        began_s = time.monotonic()
        try:
            response = await self._endpoint.ask(twin, "rmb.version", timeout_s=timeout_s, tags=FAIL_FAST)
        except NoAnswer:
            return Peer(twin, None, "silent", detail=f"no response within {timeout_s:g} s")
        except RmbError as error:
            if isinstance(error, ErrorAnswer) and not error.from_relay:
                denied = error.code == NotAllowed.code
                detail = f"error {error.code}: {error}"
                return Peer(twin, None, "online", _since_ms(began_s), denied=denied, detail=detail)
            if is_offline(error):
                return Peer(twin, None, "offline")
            return Peer(twin, None, "unknown", detail=str(error))
        return Peer(twin, None, "online", _since_ms(began_s), _version(response.payload))


def is_offline(error: RmbError) -> bool:
    """Return whether a relay has rejected a `fail-fast` request because its destination is not connected."""
    return error.cause is Cause.OFFLINE


def _since_ms(began_s: float) -> float:
    return round((time.monotonic() - began_s) * 1000, 1)


def _version(payload: bytes) -> str | None:
    """Return the version in a response to `rmb.version`, or `None` if the payload is not a JSON string."""
    with suppress(ValueError):
        if isinstance(version := orjson.loads(payload), str):
            return one_line(version)
    return None
