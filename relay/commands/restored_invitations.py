"""Keeps a restore of a named network from bringing back invitations that were used or revoked after the backup."""

import time
from collections.abc import Container
from contextlib import suppress
from typing import Any

import orjson
from redis.exceptions import ResponseError

from relay.commands.access_review import invitation_lines
from relay.directory.identity import NetworkIdentity
from relay.directory.invitation_terms import RELAY, SITE, Terms
from relay.directory.store import DirectoryStore
from relay.network.invitation_migration import stored_terms
from relay.network.invitations import InvitationSlots
from relay.store import keys
from rmb_peer.protocol.directory.facts import sign_fact
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory


async def settle_invitations(redis: Any, network: NetworkIdentity, unrevoked: Container[bytes] | None) -> list[str]:
    """Make the restored invitations wait for the other relays, and return the lines of a report.

    `unrevoked` has the fields of `keys.INVITATIONS` in the replaced data. Without such data, invitations for relays
    and partners end: the only party that knows of their use may be missing from the backup.
    """
    await (store := DirectoryStore(redis)).catch_up(directory := Directory(), COMMON)
    held = await InvitationSlots(store, network).read()
    signer = network.signer()
    kept, ended = await _unmigrated(redis, unrevoked, is_shared=directory.is_shared)
    ended = [terms for terms in ended if terms.digest not in held]
    for one in held.values():
        if signer and unrevoked is None and one.terms.kind != SITE and not directory.is_shared:
            await store.merge([sign_fact(signer, one.ending, one.version.next(0))])  # loses to all later changes
            ended.append(one.terms)
        else:
            kept.append(one.terms)
    relays = [] if directory.is_shared else [key.hex() for key in directory.relays]
    version = tuple((await store.position()).latest)
    await redis.set(keys.NETWORK_RESTORED, orjson.dumps({"version": version, "relays": relays}))
    lines = []
    if ended:
        again = "to invite again: rmb-relay invite, rmb-relay partner invite"
        lines += ["These were not restored:", *invitation_lines("invitations", again, (one.name for one in ended))]
    uses = zip(kept, await store.invited([one.digest for one in kept]), strict=True)
    names = [
        one.name
        for one, sites in uses
        if not (one.is_over(time.time()) or (one.sites_max and len(sites) + one.was_used >= one.sites_max))
    ]
    if names and len(relays) > 1:
        lines.append("The restored invitations admit nobody until this relay has heard from each of the other relays.")
    if names and unrevoked is None:
        unless = ", unless another relay still knows of that" * (len(directory.relays) > 1)
        lines.append(f"These are valid, even if they were used or revoked after the backup{unless}:")
        lines += invitation_lines("invitations", "rmb-relay invite --revoke NAME; all: rmb-relay invite --list", names)
    return lines


async def _unmigrated(
    redis: Any, unrevoked: Container[bytes] | None, *, is_shared: bool
) -> tuple[list[Terms], list[Terms]]:
    """Return the unmigrated invitations of a backup that stay, and those that this function has deleted."""
    kept = list[Terms]()
    ended = list[Terms]()
    with suppress(ResponseError):  # `read_access` reports what is unreadable
        used = set(await redis.hkeys(keys.INVITED_ONCE))
        for digest, value in (await redis.hgetall(keys.INVITATIONS)).items():
            with suppress(ValueError, KeyError, TypeError):
                terms = stored_terms(digest, value, was_used=digest in used)
                is_for_site = terms.kind == SITE or (is_shared and terms.kind == RELAY)  # px invites no relays
                (kept if is_for_site and (unrevoked is None or digest in unrevoked) else ended).append(terms)
    if ended:
        await redis.hdel(keys.INVITATIONS, *(one.digest for one in ended))
    return kept, ended
