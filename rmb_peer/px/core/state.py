"""What the chosen entries have built, the same at every member that has applied the same slots."""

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
    """The numbers above `after` were given by the cluster with this id. Each recovery begins another era."""

    cluster: str
    after: int


class Snapshot(NamedTuple):
    """The state after a slot: see `State`. `application` is opaque here; the driver fills it in and reads it."""

    slot: int
    configuration: Configuration
    eras: tuple[Era, ...]
    number: int
    digest: bytes
    time_ms: int
    receipts: tuple[Receipt, ...]
    application: bytes = b""


class State:
    """Who votes, the numbers of messages, and a running hash over them.

    Attributes:
        configuration: who votes on the next slot; None until the cluster is founded.
        eras: the founding, and every recovery.
        clients: what is in the order already.
        number: of the last message.
        digest: over all messages so far.
        time_ms: of the last batch. It goes back only by more than `SKEW_MS_MAX`, when a wrong clock was corrected.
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
        """Other members vote from now on."""
        if self.configuration is None or configuration.recovers:
            self.eras += (Era(cluster_id(configuration), self.number),)
        self.configuration = configuration

    def apply(self, batch: Batch) -> list[Submission]:
        """Number the messages that are not in the order yet and leave no gap behind their client's last one."""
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
        """Whether another member has handed out something else up to this number, as far as is remembered."""
        return self._digests.get(number, digest) != digest

    def snapshot(self, slot: int) -> Snapshot:
        """A copy that does not change; `slot` is the last one that was applied."""
        configuration = self.configuration or Configuration(())
        return Snapshot(slot, configuration, self.eras, self.number, self.digest, self.time_ms, self.clients.receipts())

    def load(self, snapshot: Snapshot) -> None:
        """Replace everything."""
        self.configuration = snapshot.configuration if snapshot.slot else None
        self.eras, self.number, self.time_ms = snapshot.eras, snapshot.number, snapshot.time_ms
        self.digest = snapshot.digest
        self._digests = OrderedDict({self.number: self.digest})
        self.clients.load(snapshot.receipts)


def cluster_id(founding: Configuration) -> str:
    """Unique, because the storage ids of the founders are random."""
    return blake3(" ".join(founding.voters).encode()).hexdigest(length=CLUSTER_ID_BYTES)
