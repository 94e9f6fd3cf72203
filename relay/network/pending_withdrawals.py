"""Stores the commands that take a right from a site, partner, relay or invitation that the directory lacks.

An entry needs an id or a key, which a restored primary may not have yet. `returned_grants.py` writes it later.
In a shared registry, lost entries may return to any member, so the commands are stored in the directory.
"""

import hmac
import time
from contextlib import suppress
from typing import Any, Literal, NamedTuple

import orjson

from relay.directory.alarm import read_alarm
from relay.directory.arrivals import own_entries
from relay.directory.sealing import decrypt, encrypt
from relay.directory.writer import DirectoryWriter
from relay.store import keys
from relay.store.answers import answer_of
from rmb_peer.protocol.directory.entry import Entry, Place
from rmb_peer.protocol.directory.facts import PRIMARY_PLACE, Site, fact_of
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.signatures import Ed25519Signer

RECORDED = "In case a restore has lost it, the command is recorded, and applies when it returns"
OTHERS_UNCHANGED = ". The others are unchanged: repeat the command for them"

Action = Literal["remove", "suspend", "leave", "unshare", "end", "retire", "revoke"]

_CHANNEL = "withdrawals"
_PURPOSE = b"rmb-withdrawal-1"
_COMMANDS: dict[Action, str] = {
    "remove": "remove {subject}",
    "suspend": "twins suspend {subject}",
    "leave": "group remove {scope} {subject}",
    "unshare": "partner unshare {scope} {subject}",
    "end": "partner end {subject}",
    "retire": "relays remove {subject}",
    "revoke": "invite --revoke {subject}",
}


class Withdrawal(NamedTuple):
    """One command for one subject.

    Attributes:
        subject: a name or an id as the operator gave it, or an account in hex.
        scope: the group of `leave`, the partner of `unshare`, or the kind of invitation of `revoke`.
    """

    action: Action
    subject: int | str
    scope: str = ""

    @property
    def command(self) -> str:
        """The command line, for display."""
        return "rmb-relay " + _COMMANDS[self.action].format(subject=self.subject, scope=self.scope)


class Recorded(NamedTuple):
    """When a withdrawal was made: the sequence that its entry would have had, and `Alarm.lost_ms` at that time."""

    sequence: int
    lost_ms: int


async def record_withdrawal(redis: Any, writer: DirectoryWriter, withdrawal: Withdrawal) -> None:
    """Store a withdrawal on disk."""
    if seed := await _shared_seed(writer):
        await _share(writer, seed, withdrawal, is_pending=True)
        return
    version = (await writer.store.position()).latest.next(time.time())
    recorded = Recorded(version.sequence, (await read_alarm(redis)).lost_ms)
    await answer_of(redis.hset(keys.NETWORK_WITHDRAWALS, orjson.dumps(list(withdrawal)), orjson.dumps(list(recorded))))
    await writer.store.sync_to_disk()


async def cancel_withdrawal(redis: Any, writer: DirectoryWriter, withdrawal: Withdrawal) -> None:
    """Delete a withdrawal, if it is stored."""
    if not (seed := await _shared_seed(writer)):
        await answer_of(redis.hdel(keys.NETWORK_WITHDRAWALS, orjson.dumps(list(withdrawal))))
    elif await writer.store.get([_place_of(withdrawal, seed)]):
        await _share(writer, seed, withdrawal, is_pending=False)


async def read_withdrawals(redis: Any, writer: DirectoryWriter) -> dict[Withdrawal, Recorded]:
    """Return the stored withdrawals."""
    if not (seed := await _shared_seed(writer)):
        stored = await answer_of(redis.hgetall(keys.NETWORK_WITHDRAWALS))
        return {Withdrawal(*orjson.loads(field)): Recorded(*orjson.loads(value)) for field, value in stored.items()}
    found = {}
    await writer.store.catch_up(part := Directory(), _CHANNEL)
    for entry in part.entries(_CHANNEL):
        with suppress(ValueError, TypeError, KeyError):
            match decrypt(orjson.loads(entry.value)["sealed"], _PURPOSE, seed):
                case [action, int() | str() as subject, str(scope), True] if action in _COMMANDS:
                    found[Withdrawal(action, subject, scope)] = Recorded(entry.version.sequence, 0)
    return found


async def unconfirmed_removals(redis: Any, writer: DirectoryWriter, common: Directory) -> list[Site]:
    """Return the suspended sites that have returned with the name in a recorded removal. It may mean another site."""
    if not (suspended := common.suspended - common.removed.keys()):
        return []
    found = []
    for (action, subject, _), recorded in (await read_withdrawals(redis, writer)).items():
        named = await writer.store.labelled(f"name:{subject}") if action == "remove" else []
        later = [entry for entry in await own_entries(redis, named) if entry.version.sequence >= recorded.sequence]
        found += [fact_of(entry) for entry in named if entry not in later]
    return [site for site in found if isinstance(site, Site) and site.twin_id in suspended]


async def _shared_seed(writer: DirectoryWriter) -> bytes | None:
    """Return the network's secret if its relays share a px log."""
    return writer.network.seed if Directory(await writer.store.get([PRIMARY_PLACE])).is_shared else None


def _place_of(withdrawal: Withdrawal, seed: bytes) -> Place:
    return Place(_CHANNEL, hmac.digest(seed, _PURPOSE + orjson.dumps(list(withdrawal)), "sha256").hex())


async def _share(writer: DirectoryWriter, seed: bytes, withdrawal: Withdrawal, *, is_pending: bool) -> None:
    sealed = encrypt(orjson.dumps([*withdrawal, is_pending]), _PURPOSE, seed)
    value = orjson.dumps({"type": "withdrawal", "sealed": sealed}).decode()
    version = (await writer.store.position()).latest.next(time.time())
    await writer.store.merge([Entry.make(Ed25519Signer(seed), _place_of(withdrawal, seed), version, value)])
