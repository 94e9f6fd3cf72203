"""Deletes the invitations that a restore of a named network must not bring back."""

from collections.abc import Container
from contextlib import suppress
from typing import Any

import orjson
from redis.exceptions import ResponseError

from relay.commands.access_review import invitation_lines
from relay.signin.invitations import UNNAMED, site_name_for
from relay.store import keys


def drop_invitations(redis: Any, unrevoked: Container[bytes] | None) -> list[str]:
    """Delete the invitations for relays and partners, which a restore voids, and those that were revoked.

    `unrevoked` has the hashes of the invitations before the restore, if known. Return the lines of a report.
    """
    try:
        stored, guests = redis.hgetall(keys.INVITATIONS), redis.hkeys(keys.INVITED)
    except ResponseError:  # `read_access` reports what is unreadable
        return []
    used, is_shared = {guest.partition(b":")[0] for guest in guests}, redis.exists(keys.AGREED_POSITION)
    void, revoked = dict[bytes, str](), dict[bytes, str]()
    for digest, value in stored.items():
        with suppress(ValueError, KeyError, TypeError):
            name = str((fields := orjson.loads(value))["for"])
            if fields.get("partner") or (not is_shared and digest not in used and _is_for_relay(fields)):
                void[digest] = name
            elif unrevoked is not None and digest not in unrevoked:
                revoked[digest] = name
    if not (gone := void | revoked):
        return []
    redis.hdel(keys.INVITATIONS, *gone)
    redis.hdel(keys.INVITED_ONCE, *gone)
    if former := [guest for guest in guests if guest.partition(b":")[0] in gone]:
        redis.hdel(keys.INVITED, *former)
    lines = ["These invitations of the backup were not restored:"]
    if void:
        again = "to invite again: rmb-relay invite --relay, rmb-relay partner invite"
        lines += invitation_lines("for relays and partners", again, void.values())
    if revoked:
        again = "to get them back, restore with --keep-invitations"
        lines += invitation_lines("revoked or missing in the replaced data", again, revoked.values())
    return lines


def _is_for_relay(fields: dict[str, Any]) -> bool:
    """Release 0.4.0 wrote no `relay`. There, only a relay's invitation lacks the site name that its text gives."""
    lacks_site = "site" not in fields and fields["for"] != UNNAMED and site_name_for(fields["for"])
    return bool(fields.get("relay") or (fields.get("once") and lacks_site))
