"""Stores the commands that take a right from a site, partner, relay or invitation that the directory lacks.

An entry needs an id or a key, which a restored primary may not have yet. `returned_grants.py` writes it later.
"""

import time
from typing import Any, Literal, NamedTuple

import orjson

from relay.directory.alarm import read_alarm
from relay.directory.writer import DirectoryWriter
from relay.store import keys
from relay.store.answers import answer_of

RECORDED = "In case a restore has lost it, the command is recorded, and applies when it returns"
OTHERS_UNCHANGED = ". The others are unchanged: repeat the command for them"

Action = Literal["remove", "suspend", "leave", "unshare", "end", "retire", "revoke"]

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
    version = (await writer.store.position()).latest.next(time.time())
    recorded = Recorded(version.sequence, (await read_alarm(redis)).lost_ms)
    await answer_of(redis.hset(keys.NETWORK_WITHDRAWALS, orjson.dumps(list(withdrawal)), orjson.dumps(list(recorded))))
    await writer.store.sync_to_disk()


async def cancel_withdrawal(redis: Any, withdrawal: Withdrawal) -> None:
    """Delete a withdrawal, if it is stored."""
    await answer_of(redis.hdel(keys.NETWORK_WITHDRAWALS, orjson.dumps(list(withdrawal))))


async def read_withdrawals(redis: Any) -> dict[Withdrawal, Recorded]:
    """Return the stored withdrawals."""
    stored = await answer_of(redis.hgetall(keys.NETWORK_WITHDRAWALS))
    return {Withdrawal(*orjson.loads(field)): Recorded(*orjson.loads(value)) for field, value in stored.items()}
