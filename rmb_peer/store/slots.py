"""The hash slots of a Redis or Valkey cluster: which slot a key has, and which server has a slot. No I/O."""

from binascii import crc_hqx
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from rmb_peer.store.info import fields_of

SLOTS = 16_384

UNKNOWN_HOST = "?"
"""What a cluster that prefers host names gives for a server that announces none."""

Node = tuple[str, int]
"""The host and port of one server of a cluster."""


def slot_of(key: str | bytes) -> int:
    """Return a key's slot. If the key has a non-empty hash tag, `{…}`, only the first one counts."""
    name = key.encode() if isinstance(key, str) else key
    start = name.find(b"{") + 1
    if start and (end := name.find(b"}", start)) > start:
        name = name[start:end]
    return crc_hqx(name, 0) % SLOTS


def node_name(node: Node) -> str:
    """Return `host:port`, as `StoreAddress.name` does."""
    return f"{node[0]}:{node[1]}"


@dataclass(slots=True)
class SlotMap:
    """The servers of a cluster.

    Attributes:
        owners: for each slot its primary; `None` if no server has the slot.
        primaries: the servers that have slots, sorted.
        replicas: their replicas.
    """

    owners: list[Node | None]
    primaries: tuple[Node, ...] = ()
    replicas: tuple[Node, ...] = ()

    @classmethod
    def parse(cls, reply: Iterable[Any], own_host: str) -> "SlotMap":
        """Build the map from a reply to `CLUSTER SLOTS`.

        Args:
            reply: the ranges of slots, each with its primary and replicas.
            own_host: the host that replied. It stands for each host that the reply leaves empty.
        """
        owners: list[Node | None] = [None] * SLOTS
        primaries = set[Node]()
        replicas = set[Node]()
        for first, last, *servers in reply:
            primary, *others = [_node(server, own_host) for server in servers]
            owners[first : last + 1] = [primary] * (last + 1 - first)
            primaries.update(filter(None, [primary]))
            replicas.update(filter(None, others))
        return cls(owners, tuple(sorted(primaries)), tuple(sorted(replicas)))

    def first_range(self, node: Node) -> str:
        """Return a primary's lowest run of slots, as in `0-5460`. It names the shard without revealing an address."""
        first = self.owners.index(node)
        end = next((slot for slot in range(first, SLOTS) if self.owners[slot] != node), SLOTS)
        return f"{first}-{end - 1}"

    def move(self, slot: int, node: Node) -> None:
        """Record that `node` now has the slot."""
        before, self.owners[slot] = self.owners[slot], node
        primaries = {*self.primaries, node}
        self.primaries = tuple(sorted(primaries if before in self.owners else primaries - {before}))


def _node(server: list[Any], own_host: str) -> Node | None:
    """Return a server of a reply to CLUSTER SLOTS. If its host name is unknown, use its IP address, if given."""
    host, port, *rest = server
    if host == UNKNOWN_HOST.encode():
        host = fields_of(rest[1]).get(b"ip") if len(rest) > 1 else None
        return (host.decode(), port) if host else None
    return host.decode() if host else own_host, port


def own_slots(nodes: bytes) -> tuple[set[int], set[int]]:
    """Return the slots of the server that gave this reply to CLUSTER NODES, and those that move from or to it."""
    words = next((words for words in map(bytes.split, nodes.splitlines()) if b"myself" in words[2]), [])
    owned = set[int]()
    moving = set[int]()
    for word in words[8:]:  # 5, 5-9, [5->-ID] or [5-<-ID]
        first, _, last = word.partition(b"-")
        if first.startswith(b"["):
            moving.add(int(first[1:]))
        else:
            owned.update(range(int(first), int(last or first) + 1))
    return owned, moving
