"""Moves invitations from a relay's own Redis keys into the directory: those of 0.4.0, and from before the network.

Each gets a slot that follows from its hash, and a version below that of any change. So moving it a second time, from a
restored backup, cannot undo its revocation.
"""

import logging
from typing import Any

import orjson

from relay.directory.invitation_terms import PARTNER, RELAY, SITE, Terms, seal
from relay.directory.store import PAGE
from relay.directory.writer import DirectoryWriter, NotPrimary
from relay.signin.invitations import UNNAMED, site_name_for
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Slot, sign_fact
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay.network")


async def migrate_invitations(redis: Any, writer: DirectoryWriter) -> None:
    """Move the invitations. Those of a former primary ended with the promotion, and are deleted.

    Raises:
        RegistryUnavailable: Redis is unavailable. A repetition is safe.
    """
    if not (stored := await answer_of(redis.hgetall(keys.INVITATIONS))):
        return
    used, salt = set(await answer_of(redis.hkeys(keys.INVITED_ONCE))), await answer_of(redis.get(keys.REGISTRY_FEED))
    seed, entries, dropped = writer.network.seed, [], []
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
                slot = Slot(f"slot/{terms.digest[:16]}", seal(terms._replace(epoch=epoch), seed))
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
    name, once = str(fields["for"]), bool(fields.get("once"))
    # Of the unused invitations, only a relay's lacks the site name that its text gives.
    is_for_relay = once and not was_used and "site" not in fields and name != UNNAMED and site_name_for(name)
    kind = PARTNER if fields.get("partner") else RELAY if is_for_relay else SITE
    gives = fields.get("site"), tuple(fields.get("groups", ())), bool(fields.get("private"))
    return Terms(digest.decode(), kind, name, fields["made"], fields["until"], once, *gives, was_used=was_used)
