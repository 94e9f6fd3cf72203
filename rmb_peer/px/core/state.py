"""The replicated state, which is identical on all members that have applied the same slots."""

from collections import OrderedDict
from itertools import count
from struct import Struct
from typing import NamedTuple

from blake3 import blake3

from rmb_peer.px.core.clients import Clients, Receipt
from rmb_peer.px.core.clocks import SKEW_MS_MAX
from rmb_peer.px.core.entries import Batch, Configuration, Submission

DIGEST_BYTES = 16
DIGESTS_KEPT = 1024
CLUSTER_ID_BYTES = 8
_HEAD = Struct("<QQ")


class Era(NamedTuple):
    """A section of the log that was written under one cluster id; it starts after message number `after`.

    The bootstrap starts the first section, and each disaster recovery starts another.
    """

    cluster: str
    after: int


class Snapshot(NamedTuple):
    """A copy of the replicated state after applying the log up to `slot`.

    `application` holds the serialised state of the embedding program's state machine; the Paxos core does not interpret
    it.
    """

    slot: int
    configuration: Configuration
    eras: tuple[Era, ...]
    number: int
    digest: bytes
    time_ms: int
    receipts: tuple[Receipt, ...]
    application: bytes = b""


class State:
    """The result of applying committed entries: voters, client sessions, the last message number and a running hash.

    Attributes:
        configuration: the voters for the next slot; None until the cluster is bootstrapped.
        eras: the sections of the log with their cluster ids; the bootstrap and each disaster recovery start a section.
        clients: the last sequence numbers of each client, for deduplication.
        number: the number of the last message.
        digest: the running hash of all messages so far.
        time_ms: the last batch's timestamp. It stays unchanged if a batch is dated up to `SKEW_MS_MAX` earlier. It does
            move back for a larger difference, as after a clock correction.
    """

    def __init__(self) -> None:
        self.configuration: Configuration | None = None
        self.eras: tuple[Era, ...] = ()
        self.clients = Clients()
        self.number = 0
        self.digest = bytes(DIGEST_BYTES)
        self.time_ms = 0
        self._digests: OrderedDict[int, bytes] = OrderedDict()

    def configure(self, configuration: Configuration) -> None:
        """Apply a log entry that sets the voting members.

        The first such entry, and each one written by a disaster recovery, also sets a new cluster id.
        """
        if self.configuration is None or configuration.recovers:
            self.eras += (Era(cluster_id(configuration), self.number),)
        self.configuration = configuration.after(self.configuration)

    def removed(self) -> tuple[str, ...]:
        """Return the names of the members that were removed from the cluster."""
        return (self.configuration.removed or ()) if self.configuration else ()

    def apply(self, batch: Batch) -> list[Submission]:
        """Apply a committed batch: give its client messages the next message numbers, and return those that are new.

        Messages are skipped if they are duplicates, or would leave a gap in their client's own sequence numbers.
        """
        first = self.number + 1
        new: list[Submission] = []
        data: list[bytes] = []
        for submission in batch.messages:
            rest = submission.from_seq(self.clients.last(submission.client) + 1)
            if rest is not None:
                self.clients.add(Receipt(rest.client, rest.seq, rest.last, first + len(data)))
                data += rest.data
                new.append(rest)
        if not 0 < self.time_ms - batch.time_ms <= SKEW_MS_MAX:
            self.time_ms = batch.time_ms
        if new:
            self.number += len(data)
            hashed = [self.digest] * (1 + 2 * len(data))
            hashed[1::2] = map(_HEAD.pack, count(first), map(len, data))
            hashed[2::2] = data
            self.digest = blake3(b"".join(hashed)).digest(DIGEST_BYTES)
            self._digests[self.number] = self.digest
            if len(self._digests) > DIGESTS_KEPT:
                self._digests.popitem(last=False)
        return new

    def differs(self, number: int, digest: bytes) -> bool:
        """Return whether `digest` differs from this member's hash of all messages up to `number`, which means that the
        logs have diverged.

        Return False if the hash for that number is not cached.
        """
        return self._digests.get(number, digest) != digest

    def snapshot(self, slot: int) -> Snapshot:
        """Return an immutable snapshot of the state. `slot` is the last applied slot."""
        configuration = self.configuration or Configuration(())
        return Snapshot(slot, configuration, self.eras, self.number, self.digest, self.time_ms, self.clients.receipts())

    def load(self, snapshot: Snapshot) -> None:
        """Replace the whole state with a snapshot."""
        self.configuration = snapshot.configuration if snapshot.slot else None
        self.eras = snapshot.eras
        self.number = snapshot.number
        self.time_ms = snapshot.time_ms
        self.digest = snapshot.digest
        self._digests = OrderedDict({self.number: self.digest})
        self.clients.load(snapshot.receipts)


def cluster_id(founding: Configuration) -> str:
    """Derive the cluster id by hashing the list of initial voters.

    The id is unique because each voter's entry includes a random id of its storage.
    """
    return blake3(" ".join(founding.voters).encode()).hexdigest(length=CLUSTER_ID_BYTES)
