"""The sender's proof that no worker has had any version of a key, for `may_have_run` in a cancellation's result.

Only the proof is stored. So whatever loses it, such as a restart, an upgrade or a lost response, gives "may have run".
It passes from one generation of a key to the next, if the cancellation between them finds that nothing has started.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import Call
from rmb_peer.durable.changes import Change
from rmb_peer.durable.generations import SiteKey, without_suffix
from rmb_peer.durable.scripts import lua
from rmb_peer.protocol.pb.durable_pb2 import Record
from rmb_peer.queues.codec.cancel_messages import CancelResult
from rmb_peer.runtime.lru import Lru

AWAITED_MAX = 20_000
"""Number of proofs that can wait for a site's response."""

_KEEP = lua("keep_unstarted.lua")


class Proof(NamedTuple):
    """Says that no worker has had a message of the generations before one. These are its parts in `keys.UNSTARTED`."""

    fields: tuple[bytes, ...]
    suffix: bytes

    @classmethod
    def of(cls, carried: SiteKey) -> "Proof | None":
        """Return the proof for a key as messages carry it; `None` if it has no suffix, and so no earlier generation."""
        start = without_suffix(carried.key.decode(errors="replace"))
        if start is None:
            return None
        key = start.encode()
        return cls(tuple(carried._replace(key=key).fields), carried.key[len(key) :])


@dataclass(slots=True)
class Findings:
    """What a cancellation has found under one key at one site.

    Attributes:
        told: the uids of the messages of which only the site knows whether they have started.
        has_any: it has found a message or a dead letter.
        has_doubt: one of them may have run, whatever the site responds.
    """

    told: list[str] = field(default_factory=list)
    has_any: bool = False
    has_doubt: bool = False

    def add(self, record: Record, result: CancelResult) -> None:
        """Add a cancelled message. A retry follows an attempt, and a waiting replacement may have ended a sent one."""
        is_told = result.outcome == "sent"
        if is_told:
            self.told.append(record.message.uid)
        is_unsent = result.outcome == "removed" and not record.message.replaces
        self.note(may_have_run=record.retried or len(self.told) > 1 or not (is_told or is_unsent))

    def note(self, *, may_have_run: bool) -> None:
        """Add a message or a dead letter."""
        self.has_any = True
        self.has_doubt |= may_have_run


def note_started(change: Change, carried: SiteKey) -> None:
    """Drop the proof for a message's key, because a worker may have had that message."""
    if proof := Proof.of(carried):
        change.drop_proof(proof.fields)


class Unstarted:
    """The stored proofs, and in memory those that still depend on a site's response to a cancellation."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._awaited: Lru[tuple[str, str], tuple[Proof | None]] = Lru(AWAITED_MAX)

    async def has(self, proof: Proof | None) -> bool:
        """Return whether a proof is stored, or none is needed."""
        return proof is None or proof.suffix in await self._call("HMGET", keys.UNSTARTED, *proof.fields)

    async def keep(self, proof: Proof | None) -> None:
        """Store a proof for as long as its key has a generation, unless a restore may have hidden a version."""
        if proof is not None:
            names = keys.GENERATIONS, keys.UNSTARTED, keys.LOST
            await self._call("EVAL", _KEEP, len(names), *names, proof.fields[0], proof.suffix)

    async def drop(self, proof: Proof | None) -> None:
        """Delete the proof for a key."""
        if proof is not None:
            await self._call("HDEL", keys.UNSTARTED, *proof.fields)

    def expect(self, site: int | str, uid: str, proof: Proof | None) -> None:
        """Note that of a key's versions, only the cancelled message `uid` can have started."""
        self._awaited.put((str(site), uid), (proof,))

    async def conclude(self, site: int | str, uid: str, *, is_unstarted: bool) -> bool:
        """Take a site's response to a cancellation. Return whether no version of its message has started."""
        awaited = self._awaited.get((str(site), uid))
        self._awaited.drop((str(site), uid))
        if awaited is None or not is_unstarted:
            return False
        await self.keep(*awaited)
        return True
