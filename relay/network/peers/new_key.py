"""What a relay does from when it learns of a later signing key until it has the directory of that key.

It never holds a partial copy, which would admit removed sites and report others as unknown.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable
from contextlib import aclosing, suppress

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler

from relay.directory.live import LiveDirectory
from relay.directory.reset import reset_directory
from relay.directory.store import EVERY_CHANNEL, KEY_REPLACED
from relay.network.peer_state import PeerStates
from relay.network.peers.client import PeerClient
from relay.network.peers.follower import RETRY_S_MAX
from relay.registry.mirror.pages import PAGE, list_in, position_in, read_page
from relay.registry.responses import json_response
from relay.store.client import Store
from rmb_peer.protocol.directory.entry import Entry, Place
from rmb_peer.protocol.directory.facts import Relay, wins
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.registry.errors import NotAdmitted, RegistryUnavailable
from rmb_peer.registry.network.relay_entries import fetch_relay_entries
from rmb_peer.registry.read_limits import failing_alone
from rmb_peer.registry.urls import REGISTRY_PATH
from rmb_peer.runtime.logs import event, get_logger

FORMER_ASKED = 3
"""Number of relays of the void directory that one attempt asks. A thief may have listed any number."""

_ADVICE = (
    "If `rmb-relay relays` at the primary does not list this relay, join with a new invitation and a new --data. "
    "If no relay has the new directory, stop this one, and restore a later backup or run `rmb-relay replace-key`"
)
_LOG = get_logger("relay.network")


class NewKey:
    """Rejects requests while `LiveDirectory.later` is set, and gets the new directory."""

    def __init__(self, redis: Store, live: LiveDirectory, client: Callable[[Relay], PeerClient], own_url: str) -> None:
        self._own_url = own_url
        self._redis = redis
        self._live = live
        self._client = client
        self._logged = ""

    @web.middleware
    async def reject(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Respond with 503 and the new keys to whatever the void directory would decide."""
        if (later := self._live.later) is not None:
            is_post = request.method == hdrs.METH_POST
            needs_directory = is_post or hdrs.UPGRADE in request.headers or request.path.startswith(REGISTRY_PATH)
            if needs_directory and not (is_post and request.path == f"{REGISTRY_PATH}/network/entries"):
                body = {"error": KEY_REPLACED, "entries": [entry.to_json() for entry in later[:2]]}
                return json_response(503, body, {"Retry-After": "2"})
        return await handler(request)

    async def run(self) -> None:
        """Try until this relay has the new directory."""
        while not await self.attempt():  # noqa: ASYNC110  # a retry
            await asyncio.sleep(RETRY_S_MAX)

    async def attempt(self) -> bool:
        """Ask the other relays in turn. Return whether the directory is valid now; otherwise report why not."""
        live = self._live
        errors = list[RegistryUnavailable]()
        former = [one for one in live.directory.relays.values() if one.key != live.relay_key]
        relays = [*Directory(live.later or ()).relays.values(), *random.sample(former, min(FORMER_ASKED, len(former)))]
        for url in dict.fromkeys(one.url for one in relays if one.key != live.relay_key and one.url != self._own_url):
            try:
                with failing_alone(url):
                    await self._copy_from(url)
            except RegistryUnavailable as error:
                errors.append(error)
        if live.later is None:
            return True
        errors.sort(key=lambda error: not isinstance(error, NotAdmitted))
        problem = f"{KEY_REPLACED} ({errors[0].detail if errors else 'it knows no other relay'}). {_ADVICE}"
        with suppress(RegistryUnavailable):  # the registry logs the outage
            await PeerStates(self._redis).set_problem(problem)
        if problem != self._logged:
            self._logged = problem
            event(_LOG, logging.ERROR, problem)
        return False

    async def _copy_from(self, url: str) -> None:
        if (later := self._live.later) is None:
            return
        network = self._live.network.after(later)
        told = await fetch_relay_entries(url, network.keys)
        async with aclosing(self._client(told.relay)) as peer:
            entries = await _download(peer, told.keys)
        await reset_directory(self._redis, network.after(told.entries), entries)
        await self._live.look()


async def _download(peer: PeerClient, keys: NetworkKeys) -> list[Entry]:
    """Return a relay's whole directory, verified, or raise `RegistryUnavailable`."""
    found: dict[Place, Entry] = {}
    after = 0
    more = True
    feeds = set()
    while more:
        page = await read_page(peer, "/network/entries", channel=EVERY_CHANNEL, after=after, limit=PAGE)
        (feed, after) = position_in(page, peer)
        more = page.get("more") is True
        feeds.add(feed)
        try:
            for entry in (entries := list(map(Entry.from_json, list_in(page, "entries", peer)))):
                keys.verify(entry)
        except (BadRequest, InvalidSignature) as error:
            raise RegistryUnavailable(f"{peer.base} has sent an invalid entry: {error}") from None
        new = {one.place: one for one in entries if wins(one, found.get(one.place))}
        if len(feeds) > 1 or (more and not new):
            raise RegistryUnavailable(f"the directory of {peer.base} has changed while it was read")
        found |= new
    whole = Directory(entries := [one for one in found.values() if one.version.is_possible(time.time())])
    if not (whole.get(KEYS_PLACE) and whole.primary and {whole.primary.relay, peer.relay.key} <= whole.relays.keys()):
        raise RegistryUnavailable(f"{peer.base} was removed from the network, or has only a part of the directory")
    return entries
