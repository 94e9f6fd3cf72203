"""Stores the commands that take a right from a site, partner, relay or invitation that the directory lacks.

An entry needs an id or a key, which a restored primary may not have yet. `returned_grants.py` writes it later.
"""

import time
from typing import Any, Literal, NamedTuple

import orjson

from relay.directory.writer import DirectoryWriter
from relay.store import keys
from relay.store.answers import answer_of

RECORDED = "In case a restore has lost it, the command is recorded, and applies when it returns"
OTHERS_UNCHANGED = ". The others are unchanged: repeat the command for them"

Action = Literal["remove", "suspend", "leave", "unshare", "end", "retire", "revoke"]


class Withdrawal(NamedTuple):
    """One command for one subject.

    Attributes:
        subject: a name or an id as the operator gave it, or an account in hex.
        scope: the group of `leave`, the partner of `unshare`, or the kind of invitation of `revoke`.
    """

    action: Action
    subject: int | str
    scope: str = ""


async def record_withdrawal(redis: Any, writer: DirectoryWriter, withdrawal: Withdrawal) -> None:
    """Store a withdrawal on disk, with the sequence number that its entry would have had."""
    version = (await writer.store.position()).latest.next(time.time())
    await answer_of(redis.hset(keys.NETWORK_WITHDRAWALS, orjson.dumps(list(withdrawal)), version.sequence))
    await writer.store.sync_to_disk()


async def read_withdrawals(redis: Any) -> dict[Withdrawal, int]:
    """Return the stored withdrawals with their sequence numbers."""
    stored = await answer_of(redis.hgetall(keys.NETWORK_WITHDRAWALS))
    return {Withdrawal(*orjson.loads(field)): int(sequence) for field, sequence in stored.items()}
