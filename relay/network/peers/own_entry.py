"""Keeps a relay's entry in the directory equal to the address and TLS key with which it runs."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import aclosing, suppress
from http import HTTPStatus

from relay.directory.application import Application, listed_as
from relay.directory.live import LiveDirectory
from relay.federation.identity import RelayIdentity
from relay.network.peer_state import PeerStates
from relay.network.peers.client import PeerClient, RelaySigner
from relay.network.peers.routes import RETIRED
from relay.registry.mirror.pages import list_in
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Fact, Relay
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.registry.base import RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.error_text import without_wire_prefix
from rmb_peer.runtime.failures import unexpected
from rmb_peer.runtime.logs import event, get_logger

LOOK_S = 2.0

_LOG = get_logger("relay.network")


def without_domain(live: LiveDirectory, running: Relay) -> Relay:
    """Return the entry for a relay that was started without `--domain`, which must not move it to `localhost`."""
    listed = live.directory.relays.get(running.key)
    if listed is None or listed.name.partition(":")[0] == "localhost":
        return running
    event(_LOG, logging.WARNING, "--domain is missing: this relay keeps its address in the directory", url=listed.url)
    return listed


class OwnEntry:
    """The updater of this relay's entry."""

    def __init__(self, live: LiveDirectory, identity: RelayIdentity, running: Relay, states: PeerStates) -> None:
        self._live = live
        self._identity = identity
        self._running = running
        self._states = states
        self._problem: str | None = None
        self._listed_in: int | None = None

    async def run(self) -> None:
        """Update the entry whenever it differs, until cancelled."""
        self._problem = None  # the previous holder of the lease may have stored one
        while True:
            await self.update()
            await asyncio.sleep(LOOK_S)

    async def update(self) -> None:
        """Try once to update the entry, and log and store why that has failed."""
        problem, live = "", self._live
        try:
            if live.is_retired():
                problem = RETIRED
            elif not await self._changes():
                self._listed_in = live.directory.latest.epoch
            elif self._listed_in == live.directory.latest.epoch:  # two relays with one key would take turns for ever
                name = live.directory.relays[live.relay_key].name
                problem = f"a relay with this one's key has started at {name}: stop one of them, and restart the other"
            else:
                await (live.writer.change(self._changes) if live.is_primary else self._apply())
                await live.sync()
                self._listed_in = live.directory.latest.epoch
                event(_LOG, logging.INFO, "the directory now lists this relay's address", relay=self._running.name)
        except (RegistryRefused, RegistryUnavailable, BadRequest, InvalidSignature) as error:
            problem = (
                f"the directory does not list this relay's address or TLS key yet: {without_wire_prefix(str(error))}"
            )
        except Exception as error:  # noqa: BLE001  # the primary's response must not end this relay
            problem = f"this relay's entry in the directory cannot be updated: {unexpected(error)}"
        if problem != self._problem:
            with suppress(RegistryUnavailable):
                await self._states.set_problem(problem)
                self._problem = problem
                if problem:
                    event(_LOG, logging.ERROR, problem)

    async def _changes(self) -> Sequence[Fact]:
        await self._live.sync()
        fact = listed_as(directory := self._live.directory, self._running)
        return [] if fact == directory.relays.get(fact.key) else [fact]

    async def _apply(self) -> None:
        live, key = self._live, self._running.key
        primary, present = live.directory.primary, live.directory.get(self._running.place)
        if primary is None or primary.relay not in live.directory.relays or present is None:
            raise RegistryUnavailable("this relay's copy of the directory is incomplete")
        signed = Application.make(
            live.network.key, self._running, present.signature.hex(), RelaySigner(self._identity).sign
        )
        async with aclosing(PeerClient(live.directory.relays[primary.relay], self._identity)) as peer:
            reply = await peer.request("PUT", f"/network/relays/{key.hex()}", body=signed.to_json())
        if reply.status != HTTPStatus.OK or not isinstance(reply.body, dict):
            raise RegistryUnavailable(f"{peer.relay.name} answered {reply.status}: {reply.error}")
        for entry in (entries := list(map(Entry.from_json, list_in(reply.body, "entries", peer)))):
            entry.verify(live.network.key)
        await live.store.receive(entries)
