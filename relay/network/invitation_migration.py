"""Moves invitations from a relay's own Redis keys into the directory: those of 0.4.0, and from before the network.

Each gets a slot that follows from its hash, and a version below that of any change. So moving it a second time, from a
restored backup, cannot undo its revocation.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

import orjson

from relay.directory.invitation_terms import PARTNER, RELAY, SITE, Terms, seal
from relay.directory.store import PAGE
from relay.directory.writer import DirectoryWriter, NotPrimary
from relay.signin.invitations import UNNAMED, site_name_for
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Fact, Slot, sign_fact
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay.network")


async def follow_rollback(
    redis: Any, writer: DirectoryWriter, read_slots: Callable[[], Awaitable[Mapping[str, Terms]]]
) -> None:
    """After a rollback to 0.4.0, end the directory's invitations that it no longer had. Call it before migrating.

    Its restore keeps the directory's copies, which its revocations do not reach. Raises `RegistryUnavailable`.
    """
    own = writer.relay_key.hex()
    names: set[str] = set()

    async def plan() -> Sequence[Fact]:
        stored = {digest.decode() for digest in await answer_of(redis.hkeys(keys.INVITATIONS))}
        slots = await read_slots()
        for key in (keys.INVITATIONS_MOVED, keys.NETWORK_RESTORED):  # read last: another process may be migrating
            if await answer_of(redis.exists(key)):
                return []
        has_revoked = await answer_of(redis.exists(keys.TICKET_CHANGES))  # an emptied Redis lacks this key too
        is_back = names or any(one.digest in stored for one in slots.values())
        if not (is_back or (has_revoked and await _predates_migration(redis, writer, slots.values()))):
            return []
        gone = [slot for slot, one in slots.items() if one.digest not in stored and one.moved_by in ("", own)]
        names.update(slots[slot].name for slot in gone)
        return [Slot(slot, "") for slot in gone[:PAGE]]

    if await answer_of(redis.exists(keys.INVITATIONS_MOVED)):
        return
    with suppress(NotPrimary):  # its invitations ended with the promotion
        while await plan():
            await writer.change(plan)
            event(_LOG, logging.WARNING, "ended the invitations that a rollback had dropped", names=sorted(names)[:100])
    await answer_of(redis.set(keys.INVITATIONS_MOVED, 1))


async def _predates_migration(redis: Any, writer: DirectoryWriter, held: Collection[Terms]) -> bool:
    """Return whether a Redis without `keys.INVITATIONS_MOVED` is from before this relay moved one of `held`.

    0.5.0 wrote neither that key nor `moved_by`. But it kept the feed's name as the salt, and a restore renews that
    name. Unless the registry is shared, each epoch has one relay that migrates.
    """
    if any(one.moved_by == writer.relay_key.hex() for one in held):
        return True
    part = Directory(await writer.store.get([PRIMARY_PLACE]))
    if part.is_shared or await answer_of(redis.exists(keys.NETWORK_LOGGED)):  # 0.4.0 does not write that key
        return False
    feed = (await answer_of(redis.get(keys.REGISTRY_FEED)) or b"").decode()
    return any(one.epoch == part.latest.epoch and one.salt not in ("", feed) for one in held)


async def unmigrated(redis: Any) -> dict[str, Terms]:
    """Return the readable invitations that are still to be moved, by their future slot."""
    used = set(await answer_of(redis.hkeys(keys.INVITED_ONCE)))
    found = {}
    for digest, value in (await answer_of(redis.hgetall(keys.INVITATIONS))).items():
        with suppress(ValueError, KeyError, TypeError):  # the migration reports it
            terms = stored_terms(digest, value, was_used=digest in used)
            found[_slot_of(terms)] = terms
    return found


async def migrate_invitations(redis: Any, writer: DirectoryWriter) -> None:
    """Move the invitations. Those of a former primary ended with the promotion, and are deleted.

    Raises:
        RegistryUnavailable: Redis is unavailable. A repetition is safe.
    """
    if not (stored := await answer_of(redis.hgetall(keys.INVITATIONS))):
        return
    used = set(await answer_of(redis.hkeys(keys.INVITED_ONCE)))
    salt = await answer_of(redis.get(keys.REGISTRY_FEED))
    seed = writer.network.seed
    entries = []
    dropped = []
    epoch = (await writer.store.position()).latest.epoch
    try:
        await writer.check_primary()
    except NotPrimary:
        seed = None
    for digest, value in stored.items():
        try:
            terms = stored_terms(digest, value, was_used=digest in used)._replace(salt=(salt or b"").decode())
            if seed is None:
                dropped.append(terms.name)
            else:
                slot = Slot(_slot_of(terms), seal(terms._replace(epoch=epoch, moved_by=writer.relay_key.hex()), seed))
                entries.append(sign_fact(Ed25519Signer(seed), slot, Version(1, 1 + terms.was_used)))
        except (ValueError, KeyError, TypeError, BadRequest):
            event(_LOG, logging.ERROR, "a damaged or oversized invitation is deleted", stored=repr(value[:200]))
    for start in range(0, len(entries), PAGE):
        await writer.store.merge(entries[start : start + PAGE])
    await answer_of(redis.hdel(keys.INVITATIONS, *stored))
    await answer_of(redis.hdel(keys.INVITED_ONCE, *stored))
    if dropped:
        event(_LOG, logging.WARNING, "deleted the invitations that a promotion had ended", names=dropped[:100])


def stored_terms(digest: bytes, value: bytes, *, was_used: bool) -> Terms:
    """Parse a field of `keys.INVITATIONS`, or raise `ValueError`, `KeyError` or `TypeError`."""
    fields = orjson.loads(value)
    name = str(fields["for"])
    once = bool(fields.get("once"))
    # Of the unused invitations, only a relay's lacks the site name that its text gives.
    is_for_relay = once and not was_used and "site" not in fields and name != UNNAMED and site_name_for(name)
    kind = PARTNER if fields.get("partner") else RELAY if is_for_relay else SITE
    gives = fields.get("site"), tuple(fields.get("groups", ())), bool(fields.get("private"))
    return Terms(digest.decode(), kind, name, fields["made"], fields["until"], once, *gives, was_used=was_used)


def _slot_of(terms: Terms) -> str:
    return f"slot/{terms.digest[:16]}"
