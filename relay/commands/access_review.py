"""Reports who has access to a relay after a backup was restored.

A restore undoes the revocations made since the backup. The report helps the operator to revoke that access again.
"""

import shlex
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import orjson
from redis.exceptions import RedisError

from relay.signin.invitations import read_ticket
from relay.store import keys
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.ss58 import decode_account, encode_account
from rmb_peer.protocol.twin_record import SignedTwin

if TYPE_CHECKING:
    from redis import Redis

LISTED_MAX = 20
"""Maximum number of items listed under each heading of the report on who has access after a restore.

Further items are only counted.
"""

_NAME_CHARS_MAX = 100
_MALFORMED = (ValueError, KeyError, TypeError, BadRequest)


@dataclass(slots=True)
class Access:
    """A snapshot of who may use a relay, as stored in its Redis.

    Attributes:
        invitations: the name of each invitation, by ticket hash. An expired one is included if a twin has joined with
            it, because that twin keeps its access.
        twins: ids with a record in the hosted registry.
        suspended: ids of suspended twins, from any registry.
        signers: the unexpired signing keys as (twin, key). True for the twin's root key (its account), false for a key
            that the root has authorized.
        deleted: the id of each deleted twin, by its account.
        unreadable: number of entries or whole Redis keys that could not be read.
    """

    invitations: dict[bytes, str] = field(default_factory=dict)
    twins: set[int] = field(default_factory=set)
    suspended: set[int] = field(default_factory=set)
    signers: dict[tuple[int, bytes], bool] = field(default_factory=dict)
    unreadable: int = 0
    deleted: dict[bytes, int] = field(default_factory=dict, kw_only=True)


def read_access(redis: "Redis", now_s: int) -> Access:
    """Read from Redis who may use the relay: its invitations, registered and suspended twins, and signing keys.

    Corrupt entries are only counted, so that they cannot block a restore.
    """
    access = Access()
    used = set[bytes]()

    def each(items: Iterator[Any], add: Callable[[Any], object]) -> None:
        try:
            for item in items:
                try:
                    add(item)
                except _MALFORMED:
                    access.unreadable += 1
        except RedisError:
            access.unreadable += 1

    def add_invitation(item: tuple[bytes, bytes]) -> None:
        ticket = read_ticket(item[1])
        if ticket is not None and (item[0] in used or not ticket.is_over(now_s)):
            access.invitations[item[0]] = str(ticket.name)

    def add_record(item: tuple[bytes, bytes]) -> None:
        twin = SignedTwin.from_json(orjson.loads(item[1])).twin
        access.twins.add(twin.id)
        access.signers |= {(twin.id, key.key): False for key in twin.keys if now_s < key.until_s}
        access.signers[twin.id, twin.account] = True

    def add_exclusion(item: tuple[bytes, bytes]) -> None:
        if (entry := orjson.loads(item[1]))["state"] == "deleted":
            access.deleted[decode_account(str(entry["account"]))] = int(item[0])

    each(redis.hscan_iter(keys.EXCLUSIONS, count=1000), add_exclusion)
    each(redis.hscan_iter(keys.INVITED, count=1000), lambda item: used.add(item[0].partition(b":")[0]))
    each(redis.hscan_iter(keys.INVITATIONS, count=1000), add_invitation)
    each(redis.hscan_iter(keys.REGISTRY_RECORDS, count=1000), add_record)
    each(redis.sscan_iter(keys.SUSPENDED, count=1000), lambda twin: access.suspended.add(int(twin)))
    return access


def review(restored: Access, replaced: Access | None) -> list[str]:
    """Return the lines of a report on revoked access rights that a restore has made valid again.

    Args:
        restored: the access rights after the restore.
        replaced: the access rights before the restore. If they are None or partly unreadable, all of `restored` is
            listed instead.
    """
    lines = _everything(restored) if replaced is None or replaced.unreadable else _difference(restored, replaced)
    if restored.unreadable:
        lines.append(f"{restored.unreadable} restored entries could not be read, and are not listed.")
    return lines


def review_network(name: str, restored: Access, replaced: Access | None, *, is_merged: bool) -> list[str]:
    """Like `review`, for a named network. `is_merged` says that the directory has kept its later changes."""
    lines = [
        f"Later changes to the sites of {name} come back from its other relays and its gateways, as far as those have "
        "them. Start the relay, then check `rmb-relay sites` and `rmb-relay partner list`."
    ] * (not is_merged)
    known = None if replaced is None or replaced.unreadable else replaced
    if known is None:
        signers = [signer for signer, is_root in restored.signers.items() if not is_root]
    else:
        signers = [signer for signer in restored.signers.keys() - known.signers.keys() if signer[0] in known.twins]
    if signers:
        lines += ["These are valid, even if they were revoked after the backup:", *_keys("keys", signers)]
    if restored.unreadable:
        lines.append(f"{restored.unreadable} restored entries could not be read, and are not listed.")
    return lines


def _everything(restored: Access) -> list[str]:
    deleted = set(restored.deleted.values())
    return [
        "Revocations made after that time are undone. Start the relay, then check what is valid now:",
        *_invitations(list(restored.invitations.values())),
        *_section(
            "twins that are neither suspended nor deleted",
            "rmb-relay twins suspend ID, rmb-relay twins delete ID; all: rmb-relay twins list",
            _ids(restored.twins - restored.suspended),
        ),
        *_section("the only suspended twins", "others: rmb-relay twins suspend ID", _ids(restored.suspended - deleted)),
        *_section("the only deleted twins", "others can register again: rmb-relay twins delete ACCOUNT", _ids(deleted)),
        *_keys("working keys", [signer for signer, is_root in restored.signers.items() if not is_root]),
        "  A root key that was replaced is valid again, too (its owner: rmb-peer keys root).",
    ]


def _difference(restored: Access, replaced: Access) -> list[str]:
    withdrawn = [name for digest, name in restored.invitations.items() if digest not in replaced.invitations]
    revoked = [signer for signer in restored.signers.keys() - replaced.signers.keys() if signer[0] in replaced.twins]
    unsuspended = replaced.suspended - restored.suspended
    undeleted = restored.twins - replaced.twins
    # By account, because a twin that registered after the backup has no id in it.
    freed = {twin: account for account, twin in replaced.deleted.items() if account not in restored.deleted}
    unsuspended = unsuspended - freed.keys()
    undeleted = undeleted - freed.keys()
    accounts = [f"twin {twin}: {encode_account(account)}" for twin, account in sorted(freed.items())]
    if not (withdrawn or revoked or unsuspended or undeleted or freed):
        return ["No revocation, suspension or withdrawal in the replaced data was undone."]
    return [
        "This access had been revoked in the replaced data and is valid again. Start the relay, then revoke it:",
        *_invitations(withdrawn),
        *_section("twins that were suspended", "rmb-relay twins suspend ID", _ids(unsuspended)),
        *_section("twins that were deleted", "rmb-relay twins delete ACCOUNT, or else ID", accounts + _ids(undeleted)),
        *_keys("revoked or replaced keys", revoked),
    ]


def _invitations(names: list[str]) -> list[str]:
    commands = "rmb-relay invite --revoke NAME; all: rmb-relay invite --list"
    return invitation_lines("invitations", commands, names)


def invitation_lines(title: str, commands: str, names: Iterable[str]) -> list[str]:
    """Return a section of the report that lists invitations by name."""
    return _section(title, commands, sorted({shlex.quote(name[:_NAME_CHARS_MAX]) for name in names}))


def _keys(title: str, signers: list[tuple[int, bytes]]) -> list[str]:
    entries = [f"twin {twin}: {encode_account(key)}" for twin, key in sorted(signers)]
    return _section(title, "their owners: rmb-peer twin show ID, rmb-peer keys revoke KEY, rmb-peer keys root", entries)


def _ids(twins: set[int]) -> list[str]:
    return [f"twin {twin}" for twin in sorted(twins)]


def _section(title: str, commands: str, entries: list[str]) -> list[str]:
    if not entries:
        return [f"  {title}: none"]
    more = [f"and {len(entries) - LISTED_MAX} more"] if len(entries) > LISTED_MAX else []
    return [f"  {title} ({commands}):", *(f"    {entry}" for entry in (*entries[:LISTED_MAX], *more))]
