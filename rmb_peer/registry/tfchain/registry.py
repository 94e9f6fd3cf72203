"""The registry that is stored on tfchain, ThreeFold's blockchain: looks up, creates, updates and lists twins.

Reads share one connection and are batched. A write opens its own connection, so that waiting for a block does not delay
reads. A twin's `version` is always 0, because the chain itself orders updates.
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import urlsplit

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.chain_memory import ChainMemory
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.registry.tfchain.batching import Batcher
from rmb_peer.registry.tfchain.connection import WORK_S_MAX, ChainConnection
from rmb_peer.registry.tfchain.errors import (
    NodeFailed,
    NodeRefused,
    NoTwinToUpdate,
    RelayTextRefused,
    TwinExists,
)
from rmb_peer.registry.tfchain.node import Node
from rmb_peer.registry.tfchain.node_watch import METERED, USUAL, NodeWatch
from rmb_peer.registry.tfchain.reading import (
    READ_KEYS_MAX,
    ChainCheck,
    Record,
    Tip,
    Unreadable,
    is_development_node,
    read_best_hash,
    read_dated_twins,
    read_last_twin_id,
    read_tip,
    read_twin_of,
    read_twins,
)
from rmb_peer.registry.tfchain.records import PK_BYTES_MAX, relay_text
from rmb_peer.registry.tfchain.terms import Terms
from rmb_peer.registry.tfchain.urls import check_node_urls
from rmb_peer.registry.tfchain.worker import Nodes
from rmb_peer.registry.tfchain.writing import WRITE_S_MAX, Change, Written, write
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem

if TYPE_CHECKING:
    from rmb_peer.registry.known_twins import KnownTwins

_LOG = get_logger("chain")
Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class Page:
    """One page of the listing of all twins, with the progress so far.

    Attributes:
        twins: the twins on this page.
        done: the number of ids scanned so far.
        total: the total number of ids.
    """

    twins: Sequence[Twin]
    done: int
    total: int


class TfchainRegistry(Registry):
    """A `Registry` that reads and writes twins on tfchain.

    Attributes:
        nodes: the choice of node, which reads, writes and a relay's subscription share.
        chain_check: keeps those connections on one chain.
        memory: keeps the next run on it.
        stale_s: the age up to which cached records serve during an outage. It is long, because only twins in use are
            read again, and the chain has no working keys whose revocation it would delay.
    """

    stale_s = 30 * 24 * 3600.0

    def __init__(
        self,
        urls: Sequence[str],
        *,
        connect: Callable[[Sequence[str]], ChainConnection] | None = None,
        read_s_max: float = WORK_S_MAX,
        write_s_max: float = WRITE_S_MAX,
        metered: bool = False,
    ) -> None:
        """Create the registry; it connects on first use.

        Args:
            urls: `ws://` or `wss://` nodes of one chain, in order of preference.
            connect: a connection factory, for tests.
            read_s_max: the timeout of one query.
            write_s_max: the timeout of one transaction.
            metered: check the nodes rarely, to save traffic.

        Raises:
            BadRequest: a URL is invalid.
        """
        self.nodes = Nodes(check_node_urls(tuple(urls)))
        self.chain_check = ChainCheck()
        self.memory = ChainMemory(MemoryPinTable())
        self._names = [f"tfchain:{urlsplit(url).netloc.lower()}" for url in self.nodes]
        self._connect = connect or (lambda nodes: ChainConnection(nodes, check=self.chain_check))
        self._reads = self._connect(self.nodes)
        self._watch = NodeWatch(
            self.nodes,
            self._read_tip,
            lambda: self._read(is_development_node),
            METERED if metered else USUAL,
        )
        self._batches: Batcher[Record] = Batcher(self._read_twins, READ_KEYS_MAX - 1)
        self._read_s_max = read_s_max
        self._write_s_max = write_s_max
        self._putting = asyncio.Lock()
        self._contradiction_listeners: list[Callable[[int], None]] = []
        self._known: KnownTwins | None = None
        self._cached_age_s: Callable[[int], Awaitable[float]] | None = None

    async def get(self, twin_id: int) -> Twin | None:
        if not 1 <= twin_id <= TWIN_ID_MAX:
            return None
        record = await self._watch.up_to_date(lambda: self._read_twin(twin_id))
        if self.is_behind() and await self._has_newer_record(twin_id):
            self._watch.require_current()
        return await self._compared(_readable(record))

    async def get_by_account(self, account: bytes) -> Twin | None:
        record = await self._watch.up_to_date(lambda: self._read_twin_of(account), strict=True)
        return await self._compared(_readable(record))

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        """Create or update the signer's twin. An identical record is not rewritten, since writing costs a fee.

        Raises:
            ChainUnavailable: no node responds, or the transaction's outcome is unknown.
            RegistryRefused: the chain rejected the transaction; see `errors`.
        """
        async with self._putting:
            now = await self.get_by_account(signer.account)
            if now is not None and (now.relays, now.public_key) == (relays, public_key):
                return now
            return await self._write(signer, now is None, relays, public_key, None)

    async def create(
        self, signer: Signer, relays: frozenset[str], public_key: bytes | None, terms: Terms | None = None
    ) -> Twin:
        """Create a twin for the signer's account.

        Args:
            signer: the account's key.
            relays: the names of the twin's relays, as `records.chain_relays` returns them.
            public_key: the 33-byte encryption key, or `None` to receive plaintext payloads.
            terms: terms and conditions to accept in the same transaction, if the account has not accepted any.

        Raises:
            TwinExists: the account already has a twin.
            ChainUnavailable, RegistryRefused: as for `put`.
        """
        async with self._putting:
            now = await self.get_by_account(signer.account)
            if now is not None:
                raise TwinExists(f"this account has twin {now.id} already: change it with `rmb-peer twin update`")
            return await self._write(signer, True, relays, public_key, terms and terms.check())

    async def update(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        """Update the relays and public key of the signer's existing twin.

        Raises:
            NoTwinToUpdate: the account has no twin.
            ChainUnavailable, RegistryRefused: as for `put`.
        """
        if await self.get_by_account(signer.account) is None:
            raise NoTwinToUpdate("this account has no twin: make one with `rmb-peer twin create`")
        return await self.put(signer, relays, public_key)

    async def pages(self) -> AsyncIterator[Page]:
        """Yield all twins in pages, ordered by id. Records that cannot be decoded are skipped.

        All pages show the chain's state at the block that was newest when the listing began.

        Raises:
            ChainUnavailable: no node responds.
        """
        at, total = await self._watch.up_to_date(lambda: self._read(_best_and_last))
        for first in range(1, total + 1, READ_KEYS_MAX):
            ids = range(first, min(first + READ_KEYS_MAX, total + 1))
            records = await self._read(partial(read_twins, twin_ids=ids, at=at))
            yield Page([record for record in records.values() if isinstance(record, Twin)], ids[-1], total)

    async def watch(self) -> AsyncIterator[Twin]:
        """Check the nodes forever and yield nothing, because this registry does not push changes of twin records.

        As in the Rust gateway, a change is noticed when the cached record expires.
        """
        await self._watch.run()
        yield Twin(0, b"", frozenset(), None)  # never reached: makes this a generator

    def remember(self, known: "KnownTwins", names: Sequence[str] = ()) -> None:
        """Enable key pinning: store each twin's keys in `known` when they are first seen, to detect a later change.

        The pins are filed under `names`, by default the nodes' host names. The chain that a node reports
        only adds pins, because the node could otherwise reset them.
        """
        self._known = known.under(names or self._names)
        self.memory = self._known.chain_memory()

    async def recall_chain(self) -> None:
        """Hold the spare nodes to the chain of the last run. The first node may change it, as after a reset."""
        if (spares := list(self.nodes)[1:]) and not self.chain_check.expected:
            self.chain_check.expected = dict.fromkeys(spares, await self.memory.read(self._names[0]))

    def known_twins(self) -> "KnownTwins | None":
        return self._known

    def on_contradiction(self, call: Callable[[int], None]) -> None:
        self._contradiction_listeners.append(call)

    def compare_with_cache(self, age_s: Callable[[int], Awaitable[float]]) -> None:
        """Register a function that returns the age of a twin's cached record, which an older block must not replace."""
        self._cached_age_s = age_s

    def is_behind(self) -> bool:
        """Return whether the node in use lacks blocks that were seen before."""
        return self._watch.progress.is_behind()

    def is_unreachable(self) -> bool:
        """Return whether no node can be reached, which shows long before `problems` reports it."""
        return self._reads.is_unreachable()

    def problems(self) -> Iterable[Problem]:
        return self._watch.problems()

    async def close(self) -> None:
        await self._batches.close()
        await self._reads.close()
        await self._watch.close()

    async def _compared(self, twin: Twin | None) -> Twin | None:
        if twin is not None and self._known is not None:
            try:
                await self._known.check_account(twin)
            except TwinChanged:
                for tell in self._contradiction_listeners:
                    tell(twin.id)
                raise
        return twin

    async def _has_newer_record(self, twin_id: int) -> bool:
        progress = self._watch.progress
        block_age_s = max(progress.newest_s, time.time()) - progress.answered_s
        return self._cached_age_s is not None and await self._cached_age_s(twin_id) < block_age_s

    async def _read_twin(self, twin_id: int) -> Record:
        record = await self._batches.get(twin_id)
        if self.memory.is_new and self._cached_age_s is not None:
            age_s = await self._cached_age_s(twin_id)
            self._watch.progress.note_newest(await self.memory.infer_newest_s(self.chain_check.genesis, age_s))
        return record

    async def _read_twins(self, ids: Sequence[int]) -> Mapping[int, Record]:
        records, time_s = await self._read(lambda node: read_dated_twins(node, ids))
        await self._note_block(time_s)
        return records

    async def _read_twin_of(self, account: bytes) -> Record:
        tip, record = await self._read(lambda node: (read_tip(node), read_twin_of(node, account)))
        await self._note_block(tip.time_s)
        return record

    async def _read_tip(self) -> Tip:
        tip = await self._read(read_tip)
        await self._note_block(tip.time_s)
        return tip

    async def _note_block(self, time_s: float) -> None:
        self._watch.progress.note_newest(await self.memory.newest_s(self.chain_check.genesis, time_s))
        self._watch.progress.note_response(time_s)

    async def _read(self, work: Callable[[Node], Result]) -> Result:
        def read_or_leave(node: Node) -> Result:
            try:
                return work(node)
            except NodeRefused as error:
                raise NodeFailed(f"it refuses to answer: {error}") from None

        await self.recall_chain()
        result = await self._reads.call(read_or_leave, limit_s=self._read_s_max)
        await self.memory.save(self._names[0], self.chain_check.genesis)
        return result

    async def _write(
        self, signer: Signer, create: bool, relays: frozenset[str], public_key: bytes | None, terms: Terms | None
    ) -> Twin:
        if public_key is not None and len(public_key) > PK_BYTES_MAX:
            raise RelayTextRefused(
                f"the public key has {len(public_key)} bytes, the chain keeps at most {PK_BYTES_MAX}"
            )
        change = Change(create, relay_text(relays), public_key, terms)
        connection = self._connect(self.nodes)
        try:
            written: Written = await connection.call(
                lambda node: write(node, signer, change), limit_s=self._write_s_max, repeat=False
            )
        finally:
            await connection.close()
        event(
            _LOG,
            logging.INFO if written.final else logging.WARNING,
            "our record was written" if written.final else "our record was written, but its block is not final yet",
            twin=written.twin.id,
            relays=sorted(written.twin.relays),
        )
        return written.twin


def _best_and_last(node: Node) -> tuple[str, int]:
    at = read_best_hash(node)
    return at, read_last_twin_id(node, at)


def _readable(record: Record) -> Twin | None:
    if isinstance(record, Unreadable):
        raise RegistryUnavailable(record.reason)
    return record
