"""Creates a network, and adopts the twins of the registry that the relay hosts already.

Each step can be repeated, so the next start continues after a crash. No process serves before it is complete.
"""

import asyncio
import logging
import secrets
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import orjson

from relay.directory.identity import NetworkIdentity, keep_network, read_network
from relay.directory.store import PAGE, DirectoryStore
from relay.directory.writer import DirectoryWriter
from relay.signin.admission import Admission, Admitted
from relay.signin.invitations import Invitations
from relay.start_failed import StartFailed
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from relay.store.lease import Lease
from rmb_peer.protocol.directory.facts import (
    EVERY_RELAY,
    PRIMARY_PLACE,
    Fact,
    Removal,
    Site,
    Suspension,
    fact_of,
    site_place,
)
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.service_manager import extend_start

if TYPE_CHECKING:
    from relay.network.replicated.registry import NetworkRegistry

WAIT_S = 0.2
"""Seconds between two checks of whether another process has finished."""

ADOPTED = (
    "the twins are now members, and need no ticket. Relays with --registry, and gateways that cannot authenticate to a "
    "registry, can read this one only with --registry-read-from or --registry-read all"
)

NEW_NETWORK = (
    "the network is new: add sites with `rmb-relay invite`. If you expected an existing one, stop the relay, and mount "
    "its disk or restore a backup; --network-key prevents a start without the data"
)

_SEED_BYTES = 32
_SUSPENDED = "they were suspended"
_LOG = get_logger("relay.network")


async def found_network(
    name: str | None,
    redis: Store,
    policy: Admission,
    invitations: Invitations,
    relay_key: bytes,
    *,
    shared: "NetworkRegistry | None" = None,
    relay_name: str = "",
) -> None:
    """Make sure that this Redis holds the complete network `name`. Without a name, only finish an interrupted start.

    Args:
        name: the value of `--network`.
        redis: the relay's Redis.
        policy: the allow list and the ticket file, which decide whether an existing twin is still admitted.
        invitations: the relay's invitations.
        relay_key: the relay's public key.
        shared: the registry of a px member. Each member then adopts the twins that no other has adopted before.
        relay_name: the relay's name, for the history.

    Raises:
        StartFailed: Redis holds another network, or the allow list that admitted its twins is missing.
        RegistryUnavailable: Redis is unavailable.
    """
    if policy.twins and await read_network(redis) and not await _is_unfinished(name, redis):
        text = "--admit and --admit-file have no effect in a network: use `rmb-relay invite` and `rmb-relay remove`"
        event(_LOG, logging.WARNING, text)
    lease = Lease(redis, "network-adoption")
    while await _is_unfinished(name, redis):
        if not await lease.take():
            await asyncio.sleep(WAIT_S)
            continue
        renewing = asyncio.create_task(lease.renew_until_lost())  # if it is lost, work is only done twice
        try:
            if await _is_unfinished(name, redis):
                await _found(name, redis, policy, invitations, relay_key, relay_name, shared)
        finally:
            await end_tasks([renewing])
            await lease.release()


async def _is_unfinished(name: str | None, redis: Any) -> bool:
    if (network := await read_network(redis)) is None:
        return name is not None
    if name not in (None, network.name):
        raise StartFailed(
            f"this relay's data belongs to the network {network.name}, and a network cannot be renamed: give "
            f"--network {network.name}, or another --data or --redis for a new network"
        )
    return bool(await answer_of(redis.exists(keys.ADOPTION)))


async def _found(
    name: str | None,
    redis: Any,
    policy: Admission,
    invitations: Invitations,
    relay_key: bytes,
    relay_name: str,
    shared: "NetworkRegistry | None",
) -> None:
    mode = await _former_admission(redis, policy, invitations)
    if mode == "list" and not policy.twins:
        raise StartFailed(
            "this relay has admitted only listed twins: keep its --admit or --admit-file for the first start with "
            "--network, or all twins would be suspended"
        )
    await answer_of(redis.set(keys.ADOPTION, mode))
    seed = secrets.token_bytes(_SEED_BYTES)
    new = NetworkIdentity(name or "", Ed25519Signer(seed).account, seed)
    if shared is None:
        network = await keep_network(redis, new)
        writer = DirectoryWriter(DirectoryStore(redis), network, relay_key, relay_name=relay_name)
    else:
        network = await keep_network(redis, await shared.agree_on(new))
        writer = DirectoryWriter(shared.directory(), network, EVERY_RELAY, relay_name=relay_name)
    if not await writer.store.get([PRIMARY_PLACE]):
        await writer.promote()
    await answer_of(invitations.give_names())
    adoption = _Adoption(redis, writer, policy, mode)
    await adoption.run()
    if adoption.counts["adopted"]:
        event(_LOG, logging.WARNING, ADOPTED)
    await answer_of(redis.delete(keys.SUSPENDED))
    await answer_of(redis.delete(keys.ADOPTION))
    text = "created the network" if shared is None or network == new else "joined the network of the px cluster"
    event(_LOG, logging.INFO, text, network=network.name, key=network.key.hex(), **adoption.counts)
    if network == new and not any(adoption.counts.values()):
        event(_LOG, logging.INFO, NEW_NETWORK, network_key=network.key.hex())


async def _former_admission(redis: Any, policy: Admission, invitations: Invitations) -> str:
    """Return the `--admission` with which the relay ran before the network."""
    if await read_network(redis) is not None:
        return str((await answer_of(redis.get(keys.ADOPTION))).decode())
    if (about := await answer_of(invitations.about())) is not None:
        if about.registry:
            raise StartFailed(
                "this relay has used a registry elsewhere, and can adopt only twins that it hosts: create the network "
                "at that registry's relay and start this one with --join, or give another --data or --redis"
            )
        return str(about.admission)
    if await answer_of(redis.exists(keys.TICKET_HOLDERS)):
        return "ticket"
    return "list" if policy.twins and not policy.tickets else "open"


class _Adoption:
    """Enters the registry's twins into the directory, page by page."""

    def __init__(self, redis: Any, writer: DirectoryWriter, policy: Admission, mode: str) -> None:
        self.counts = {"adopted": 0, "suspended": 0, "removed": 0}
        self._redis = redis
        self._writer = writer
        self._policy = policy
        self._mode = mode

    async def run(self) -> None:
        if (count := await answer_of(self._redis.hlen(keys.REGISTRY_ACCOUNTS))) > PAGE:
            event(_LOG, logging.INFO, "adopting the registry's twins: the relay serves when that is done", count=count)
        async for page in self._pages(keys.DELETED_KEYS):
            removals = [
                Removal(int(field), tuple(bytes.fromhex(key.decode()) for key in value.split()))
                for field, value in page.items()
                if len(field) < 2 * _SEED_BYTES  # the hash also maps keys to ids
            ]
            held = {entry.place for entry in await self._writer.store.get(one.place for one in removals)}
            self.counts["removed"] += len(await self._writer.add(*(one for one in removals if one.place not in held)))
        async for page in self._pages(keys.REGISTRY_ACCOUNTS):
            accounts = {int(twin_id): bytes.fromhex(account.decode()) for account, twin_id in page.items()}
            reasons = await self._not_admitted(list(accounts))
            added = await self._writer.change(partial(self._facts, accounts, reasons))
            suspended = {fact.twin_id for fact in map(fact_of, added) if isinstance(fact, Suspension)}
            self.counts["suspended"] += len(suspended)
            self.counts["adopted"] += len(added) - len(suspended)
            for reason, twins in reasons.items():
                if listed := sorted(suspended.intersection(twins)):
                    text = "twins are adopted as suspended: `rmb-relay twins resume` lets them in"
                    event(_LOG, logging.WARNING, text, reason=reason, twins=listed)

    async def _pages(self, key: str) -> AsyncIterator[dict[bytes, bytes]]:
        cursor = None
        while cursor != 0:
            extend_start()
            cursor, page = await answer_of(self._redis.hscan(key, cursor or 0, count=PAGE))
            if page:
                yield page

    async def _facts(self, accounts: dict[int, bytes], reasons: dict[str, list[int]]) -> Sequence[Fact]:
        done = {int(entry.place.key) for entry in await self._writer.store.get(map(site_place, accounts))}
        names = await answer_of(self._redis.hmget(keys.REGISTRY_NAMES, list(accounts)))
        sites = [
            Site(twin_id, account, orjson.loads(signed)["name"] if signed else None)
            for (twin_id, account), signed in zip(accounts.items(), names, strict=True)
        ]
        suspensions = [Suspension(twin_id) for twins in reasons.values() for twin_id in twins]
        planned: list[Site | Suspension] = [*sites, *suspensions]
        facts: list[Fact] = [fact for fact in planned if fact.twin_id not in done]
        # Another px member may have adopted a twin that only this relay has suspended.
        late = [Suspension(twin_id) for twin_id in reasons.get(_SUSPENDED, ()) if twin_id in done]
        held = {entry.place for entry in await self._writer.store.get(one.place for one in late)}
        return facts + [one for one in late if one.place not in held]

    async def _not_admitted(self, twins: list[int]) -> dict[str, list[int]]:
        """Return those of the twins that the relay would have rejected, by reason."""
        suspended = await answer_of(self._redis.smismember(keys.SUSPENDED, twins))
        tickets = await answer_of(self._redis.hmget(keys.TICKET_HOLDERS, twins))
        invitations = await answer_of(self._redis.hmget(keys.INVITATIONS, [ticket or b"" for ticket in tickets]))
        reasons: dict[str, list[int]] = {}
        for twin_id, *state in zip(twins, suspended, tickets, invitations, strict=True):
            if reason := self._reason(twin_id, *state):
                reasons.setdefault(reason, []).append(twin_id)
        return reasons

    def _reason(self, twin_id: int, is_suspended: int, ticket: bytes | None, invitation: bytes | None) -> str | None:
        if is_suspended:
            return _SUSPENDED
        if self._mode == "open" or twin_id in self._policy.twins:
            return None
        if self._mode == "list":
            return "they are not on the allow list"
        if ticket is None:
            return "they have never presented a ticket"
        if self._policy.still(twin_id, Admitted(bytes.fromhex(ticket.decode()), invitation is not None)):
            return None
        return "their ticket is revoked, or not in --ticket-file"
