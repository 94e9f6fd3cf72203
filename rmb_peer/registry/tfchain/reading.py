"""Batched reads of twins and other storage values from a chain node.

They block, so they must run on the worker thread of a `ChainConnection`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.tfchain.errors import NodeFailed, NodeOfWrongChain, NodeRefused
from rmb_peer.registry.tfchain.layout import wrong_with
from rmb_peer.registry.tfchain.node import Node
from rmb_peer.registry.tfchain.records import decode_twin, decode_twin_id
from rmb_peer.registry.tfchain.scale import BadScale
from rmb_peer.registry.tfchain.storage import LAST_TWIN_ID_KEY, NOW_KEY, twin_id_key, twin_key

READ_KEYS_MAX = 256
"""Maximum number of storage keys per query, since public nodes may limit the response size (spec tfchain 8)."""

METHOD_NOT_FOUND = -32601
"""The JSON-RPC error code for an unknown method (JSON-RPC 2.0, section 5.1)."""


@dataclass(frozen=True, slots=True)
class Unreadable:
    """A placeholder for a twin whose record on the blockchain cannot be decoded; `reason` says why."""

    reason: str


Record = Twin | Unreadable | None


@dataclass(frozen=True, slots=True)
class Tip:
    """The timestamp of the newest block that the node at `url` has of the chain `genesis`."""

    url: str
    genesis: str
    time_s: float


class ChainCheck:
    """A check that a node serves tfchain, and the same chain as the previously checked nodes.

    The chain's type definitions (metadata) are checked once per version of its code (runtime). Loading them takes a
    second of CPU time. Connections that share this object use the same chain.

    Attributes:
        genesis: the genesis hash of the first accepted node; `None` until then.
        expected: by URL, the genesis hash that a node needs to be accepted first; `None` for any.
    """

    def __init__(self) -> None:
        self.genesis: str | None = None
        self.expected: dict[str, str | None] = {}
        self._good_versions: set[int] = set()

    def __call__(self, node: Node) -> None:
        """Check that a newly connected node serves tfchain, and the same blockchain as the nodes checked before.

        Raises:
            NodeOfWrongChain: it serves another chain.
            NodeFailed: it does not report the version and type definitions of the chain's code (runtime).
        """
        if (self.genesis or self.expected.get(node.url)) not in (None, node.genesis):
            raise NodeOfWrongChain(f"it serves another chain than the node before (its first block is {node.genesis})")
        try:
            version = node.spec_version()
            if version in self._good_versions:
                return
            wrong = wrong_with(node.interface().metadata)
        except NodeRefused as error:
            raise NodeFailed(f"it does not describe its chain: {error}") from None
        if wrong is not None:
            raise NodeOfWrongChain(wrong)
        self.genesis = node.genesis
        self._good_versions.add(version)


def read_values(node: Node, keys: Sequence[bytes], at: str | None = None) -> list[bytes | None]:
    """Read up to `READ_KEYS_MAX` values from the blockchain's key-value state, in order; `None` for a missing key.

    Args:
        node: the node to query.
        keys: the keys to read, as built by the module `storage`.
        at: the hash of the block whose state is read; by default the newest block.

    Raises:
        NodeFailed, NodeRefused: see `Node.request`.
    """
    asked = ["0x" + key.hex() for key in keys]
    block = [] if at is None else [at]
    try:
        answer = node.request("state_queryStorageAt", asked, *block)
    except NodeRefused as error:
        if error.code != METHOD_NOT_FOUND:
            raise
        return [_bytes(node.request("state_getStorage", key, *block)) for key in asked]
    try:
        found = {key: value for part in answer for key, value in part["changes"]}
        return [_bytes(found[key]) for key in asked]
    except (TypeError, ValueError, KeyError):
        raise NodeFailed("it did not answer for every key that was asked") from None


def read_twins(node: Node, twin_ids: Iterable[int], at: str | None = None) -> dict[int, Record]:
    """Read up to `READ_KEYS_MAX` twins in one query, as of the block with the hash `at` (by default the newest).

    Return their records by id: `None` for a twin that does not exist, `Unreadable` for an invalid record.

    Raises:
        NodeFailed, NodeRefused: see `Node.request`.
    """
    ids = list(dict.fromkeys(twin_ids))
    return _records(ids, read_values(node, [twin_key(twin_id) for twin_id in ids], at))


def read_dated_twins(node: Node, twin_ids: Sequence[int]) -> tuple[dict[int, Record], float]:
    """Like `read_twins`, but also return the timestamp of the block that was read, which takes one of the keys."""
    *values, now = read_values(node, [*map(twin_key, twin_ids), NOW_KEY])
    return _records(twin_ids, values), _time_s(now)


def read_twin_of(node: Node, account: bytes, at: str | None = None) -> Record:
    """Read the record of an account's twin, as of the block with the hash `at` (by default the newest).

    Return `None` if the account has no twin.

    Raises:
        NodeFailed, NodeRefused: see `Node.request`.
    """
    twin_id = _number(read_values(node, [twin_id_key(account)], at)[0])
    if twin_id is None:
        return None
    record = read_twins(node, [twin_id], at)[twin_id]
    if record is None:
        return Unreadable(f"the chain names twin {twin_id} and does not have it")
    if isinstance(record, Twin) and record.account != account:
        return Unreadable(f"twin {twin_id} belongs to another account")
    return record


def read_last_twin_id(node: Node, at: str | None = None) -> int:
    """Return the highest twin id as of the block with the hash `at` (by default the newest); 0 if there are no twins.

    Raises:
        NodeFailed, NodeRefused: see `Node.request`.
    """
    return _number(read_values(node, [LAST_TWIN_ID_KEY], at)[0]) or 0


def read_best_hash(node: Node) -> str:
    """Return the hash of the newest block on the node's main branch, so that several queries can read the same state.

    Raises:
        NodeFailed, NodeRefused: see `Node.request`.
    """
    found = node.request("chain_getBlockHash")
    if not isinstance(found, str):
        raise NodeFailed("it does not report its best block")
    return found


def read_tip(node: Node) -> Tip:
    """Return how far the node has got.

    Raises:
        NodeFailed, NodeRefused: see `Node.request`.
    """
    return Tip(node.url, node.genesis, _time_s(read_values(node, [NOW_KEY])[0]))


def is_development_node(node: Node) -> bool:
    """Return whether the node says that it runs a development chain alone. Such a node may make blocks only on demand.

    Raises:
        NodeFailed: see `Node.request`.
    """
    try:
        health = node.request("system_health")
        is_alone = isinstance(health, dict) and health.get("shouldHavePeers") is False
        return is_alone and node.request("system_chainType") == "Development"
    except NodeRefused:
        return False


def _time_s(value: bytes | None) -> float:
    if value and len(value) != 8:
        raise NodeFailed("it served an invalid timestamp")
    return int.from_bytes(value or b"", "little") / 1000


def _records(ids: Sequence[int], values: Sequence[bytes | None]) -> dict[int, Record]:
    return {twin_id: _record(twin_id, value) for twin_id, value in zip(ids, values, strict=True)}


def _record(twin_id: int, value: bytes | None) -> Record:
    if value is None:
        return None
    try:
        twin = decode_twin(value)
    except BadScale as error:
        return Unreadable(f"the record of twin {twin_id} cannot be read: {error}")
    if twin.id != twin_id:
        return Unreadable(f"asked for twin {twin_id}, the node served the record of twin {twin.id}")
    return twin


def _number(value: bytes | None) -> int | None:
    try:
        return decode_twin_id(value)
    except BadScale as error:
        raise NodeFailed(f"it served an invalid twin id: {error}") from None


def _bytes(value: Any) -> bytes | None:
    if value is None:
        return None
    if not isinstance(value, str) or not value.startswith("0x"):
        raise NodeFailed("it served a value that is not in hex")
    try:
        return bytes.fromhex(value[2:])
    except ValueError:
        raise NodeFailed("it served a value that is not in hex") from None
