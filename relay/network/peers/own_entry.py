"""Keeps a relay's entry in the directory equal to the address and TLS key with which it runs."""

import asyncio
import logging
import math
import time
from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Any

from relay.directory.application import Application, listed_as
from relay.directory.live import LiveDirectory
from relay.federation.identity import RelayIdentity
from relay.network.peer_state import DISPLACED, RETIRED, PeerStates
from relay.network.peers.client import PeerClient, RelaySigner
from relay.network.peers.rivals import IsCopy, Process, last_name, rival_at
from relay.registry.mirror.pages import list_in
from relay.signin.invitations import Invitations
from relay.store.answers import answer_of
from relay.store.client import Store
from relay.store.keys import REPLACED_KEYS
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Fact, Relay
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.failures import unexpected

LOOK_S = 2.0

GONE_S = 15.0
"""Seconds for which a rival must be silent before this relay takes its entry back. It may only be restarting."""

GONE_S_MAX = 600.0
"""The wait doubles up to this while the entry keeps being taken: two relays may be unable to reach each other."""

OWN_ADDRESS_S = 60.0
"""Seconds between two checks of whether this relay's own address leads to a rival."""

_LOG = get_logger("relay.network")


def without_domain(live: LiveDirectory, running: Relay) -> Relay:
    """Return the entry for a relay that was started without `--domain`, which must not move it to `localhost`."""
    listed = live.directory.relays.get(running.key)
    if listed is None or listed.name.partition(":")[0] == "localhost":
        return running
    event(_LOG, logging.WARNING, "--domain is missing: this relay keeps its address in the directory", url=listed.url)
    return listed


class OwnEntry:
    """The updater of this relay's entry. It takes the entry only from a rival that is gone, or has started later.

    Attributes:
        is_displaced: whether a rival had the entry or the address at the last check.
    """

    def __init__(
        self, redis: Store, live: LiveDirectory, identity: RelayIdentity, running: Relay, process: Process
    ) -> None:
        """`live` must not have caught up from other relays yet: it shows whether this start is a move."""
        self.is_displaced = False
        self._redis = redis
        self._live = live
        self._identity = identity
        self._running = running
        self._process = process
        self._states = PeerStates(redis)
        self._problem: str | None = None
        self._listed_in: int | None = None
        self._signing = live.network.keys.signing
        stored = live.directory.relays.get(running.key, running)
        self._moved_from = None if stored.name == running.name else stored.name
        if self._moved_from:
            who = "every site" if len(live.directory.relays) == 1 else "a site that knows no other relay"
            repair = "`rmb-peer join` with the output of `rmb-relay invite --address`"
            text = f"this relay is moving: unless its former address still leads here, {who} needs {repair}"
            event(_LOG, logging.WARNING, text, former=self._moved_from)
        self._is_serving = False
        self._waiting_since_s: float | None = None
        self._taken_at_s = -math.inf
        self._extra_wait_s = 0.0
        self._address_checked_s = time.monotonic()

    async def check_at_start(self) -> None:
        """Look for a rival at an address of which the other relays have told this one.

        Raises:
            IsCopy: there is one, and this start would be a move.
            RegistryUnavailable: Redis is unavailable.
        """
        if await last_name(self._redis) == self._running.name:
            self._moved_from = None
        listed = self._live.directory.relays.get(self._running.key, self._running)
        if listed.name not in (self._running.name, self._moved_from):
            self.is_displaced = await self._must_wait(listed)
            if self.is_displaced and self._moved_from:
                raise IsCopy(listed)

    async def run(self) -> None:
        """Update the entry whenever it differs, until cancelled."""
        self._problem = None  # the previous holder of the lease may have stored one
        self._is_serving = True
        if (signing := self._live.network.keys.signing) != self._signing:  # epochs have started again
            self._signing = signing
            self._listed_in = None
            self._waiting_since_s = None
        while True:
            await self.update()
            await asyncio.sleep(LOOK_S)

    async def update(self) -> None:
        """Try once to update the entry, and log and store why that has failed."""
        problem = RETIRED if self._live.is_retired() else ""
        try:
            if not problem:
                await self._update()
        except (RegistryRefused, RegistryUnavailable, BadRequest, InvalidSignature) as error:
            problem = (
                f"the directory does not list this relay's address or TLS key yet: {without_wire_prefix(str(error))}"
            )
        except Exception as error:  # noqa: BLE001  # the primary's response must not end this relay
            problem = f"this relay's entry in the directory cannot be updated: {unexpected(error)}"
        if self.is_displaced and not self._live.is_retired():
            name = self._live.directory.relays.get(self._running.key, self._running).name
            advice = "restart this one" if name == self._moved_from else "this one takes over by itself"
            advice = f"Stop the copy. If that is the other relay, then {advice}"
            problem = f"{DISPLACED} {name}, and sites and partners are sent there. {problem or advice}"
        if problem != self._problem:
            with suppress(RegistryUnavailable):
                await self._states.set_problem(problem)
                self._problem = problem
                if problem:
                    event(_LOG, logging.ERROR, problem)

    async def _update(self) -> None:
        live = self._live
        running = self._running
        is_due = bool(await self._changes()) and not await self._is_tls_key_replaced()
        listed = live.directory.relays.get(running.key, running)
        if not is_due or (self._listed_in == live.directory.latest.epoch and await self._is_from_here(listed)):
            self._listed_in = live.directory.latest.epoch
            self._waiting_since_s = None
            if self.is_displaced or time.monotonic() - self._address_checked_s >= OWN_ADDRESS_S:
                self._address_checked_s = time.monotonic()
                self.is_displaced = await rival_at(listed, self._redis, self._process) is not None
        elif await self._must_wait(listed) if self._is_serving else self.is_displaced:
            self.is_displaced = True
        else:
            if not self._is_serving:
                await self._tell_other_processes()
            await (live.writer.change(self._changes) if live.is_primary else self._apply())
            await live.sync()
            if self._waiting_since_s is not None:
                self._taken_at_s = time.monotonic()
                self._extra_wait_s = min(2 * self._extra_wait_s + GONE_S, GONE_S_MAX - GONE_S)
            self._listed_in = live.directory.latest.epoch
            self._waiting_since_s = None
            self.is_displaced = False
            event(_LOG, logging.INFO, "the directory now lists this relay's address", relay=running.name)

    async def _is_tls_key_replaced(self) -> bool:
        """Return whether another process has replaced this one's TLS key, which must then never be listed again."""
        redis: Any = self._redis
        pin = self._running.tls_pin
        return pin is not None and bool(await answer_of(redis.hexists(REPLACED_KEYS, pin)))

    async def _tell_other_processes(self) -> None:
        """Store the new address and pin before they are listed, or a running process would undo the entry."""
        invitations = Invitations(self._redis, time.time)
        if (stored := await answer_of(invitations.about())) is not None:
            await answer_of(invitations.tell(replace(stored, url=self._running.url, tls_pin=self._running.tls_pin)))

    async def _is_from_here(self, listed: Relay) -> bool:
        """Return whether the entry is that of the latest process on this Redis, as during a rolling update."""
        latest = await answer_of(Invitations(self._redis, time.time).about()) or self._running
        return (listed.url, listed.tls_pin) == (latest.url, latest.tls_pin)

    async def _must_wait(self, listed: Relay) -> bool:
        """Return whether the entry must stay as it is, because of a rival that runs or has just run."""
        rival = await rival_at(listed, self._redis, self._process, is_move=self._moved_from is not None)
        now_s = time.monotonic()
        is_original = listed.name == self._moved_from
        if rival is not None and (is_original or rival.started_ms <= self._process.started_ms):
            self._waiting_since_s = now_s
            return True
        if self._waiting_since_s is None:
            if self._listed_in is None:
                return False
            self._waiting_since_s = now_s
            if now_s - self._taken_at_s > 2 * GONE_S_MAX:
                self._extra_wait_s = 0.0
        # An entry with this address and no rival is this relay's own, from before a restore.
        may_return = rival is None and (self.is_displaced or listed.name != self._running.name)
        wait_s = GONE_S_MAX if is_original else self._extra_wait_s + (GONE_S if may_return else 0)
        return now_s - self._waiting_since_s < wait_s

    async def _changes(self) -> Sequence[Fact]:
        await self._live.sync()
        fact = listed_as(directory := self._live.directory, self._running)
        return [] if fact == directory.relays.get(fact.key) else [fact]

    async def _apply(self) -> None:
        live = self._live
        key = self._running.key
        primary = live.directory.primary
        present = live.directory.get(self._running.place)
        if primary is None or primary.relay not in live.directory.relays or present is None:
            raise RegistryUnavailable("this relay's copy of the directory is incomplete")
        signed = Application.make(
            live.network.key, self._running, present.signature.hex(), RelaySigner(self._identity).sign
        )
        async with aclosing(PeerClient(live.directory.relays[primary.relay], self._identity)) as peer:
            reply = await peer.request("PUT", f"/network/relays/{key.hex()}", body=signed.to_json())
        if reply.status != HTTPStatus.OK or not isinstance(reply.body, dict):
            raise RegistryUnavailable(f"{peer.relay.name} answered {reply.status}: {reply.error}")
        keys = await live.learn(entries := list(map(Entry.from_json, list_in(reply.body, "entries", peer))))
        for entry in entries:
            keys.verify(entry)
        await live.store.receive(entries)
