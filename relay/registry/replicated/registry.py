"""The replicated registry as each relay process uses it: reads from the local replica, writes through px."""

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Never, TypeVar

from relay.monitoring.problems import MemberState
from relay.registry.changes import Changes
from relay.registry.errors import NoAgreement, VersionNotGreater
from relay.registry.reader import WATCH_POLL_S
from relay.registry.replicated import entries
from relay.registry.replicated.follower import RETRY_S
from relay.registry.replicated.replica import position_of
from relay.registry.store import Claimed, RegistryStore, StoreScript
from relay.settings.config import TWINS_MAX
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.px.api.socket_client import Forgotten, MemberSocket, MemberUnavailable, connected
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.urls import SHARED_FEED_PREFIX
from rmb_peer.runtime.concurrency.tasks import TaskSet, end_tasks

AGREE_S_MAX = 4.0
"""Timeout, in seconds, for one operation on the registry's replicated log (px).

It is longer than a leader election (a second), and shorter than the timeout of the registry's clients.
"""

NO_DELETING = "no relay can delete from a registry that several keep: `rmb-relay twins suspend` shuts twins out here"

T = TypeVar("T")

_POLL_S_FIRST = 0.002
_POLL_S_MAX = 0.05
_NO_MAJORITY = "the replicated registry is unavailable: this relay reaches no majority, or is catching up"


class ReplicatedRegistry(RegistryStore):
    """Twin registry that commits writes to a replicated log (px), and reads from this relay's copy in Redis.

    A record found in that copy is returned immediately. A twin is reported as missing only after the copy has caught up
    with the log.
    """

    _STANDALONE = False

    def __init__(
        self,
        redis: Store,
        socket: Path,
        *,
        twins_max: int = TWINS_MAX,
        clock: Callable[[], float] = time.time,
        watch_poll_s: float = WATCH_POLL_S,
    ) -> None:
        """Create the registry; `socket` is the Unix socket of the relay's px member."""
        super().__init__(redis, twins_max=twins_max, clock=clock, watch_poll_s=watch_poll_s)
        self.member_state = MemberState.HEALTHY
        self._socket = socket
        self._idle_clients: list[tuple[str, int]] = []
        self._next_round: asyncio.Task[str | RegistryUnavailable] | None = None
        self._rounds: TaskSet[asyncio.Task[Any]] = TaskSet()
        self._one_round = asyncio.Lock()
        self._reserving = asyncio.Lock()

    def _script(self, source: str) -> StoreScript:
        def refuse(**_: Any) -> Never:
            raise NotImplementedError("a write to a replicated registry needs its own type of log entry")

        return refuse

    async def claim(self, account: bytes, *, may_be_new: bool = True) -> Claimed:
        return Claimed(**await self._commit(entries.Claim(account, may_be_new, self._clock(), self._twins_max)))

    async def _adopt(self, twin_id: int, account: bytes | None, now_s: float) -> Any:
        return await self._commit(entries.Adopt(twin_id, account, now_s))

    async def _reserve(self) -> int:
        async with _px_timeout(), self._reserving:
            while True:  # retry if another process or relay reserved the id first
                await self.catch_up()
                twin_id = int(await answer_of(self._redis.get(keys.REGISTRY_LAST_ID)) or 0) + 1
                while await answer_of(self._redis.hexists(keys.REGISTRY_RECORDS, str(twin_id))):
                    twin_id += 1
                if twin_id > TWIN_ID_MAX:
                    return 0
                if await self._commit(entries.Adopt(twin_id, None, self._clock())):
                    return twin_id

    async def _store(
        self, record: SignedTwin, return_max: int, joined_as: bytes | None = None, follows: int | None = None
    ) -> bool:
        record.verify()  # each replica verifies again; this keeps forgeries out of the log
        if follows is not None:  # not atomic: a condition in the entry would need another `entries.FORMAT`
            await self.catch_up()
            if (held := await self.get(record.twin.id)) and held.version > follows:
                raise VersionNotGreater(held.id, held.version)
        first = await self._commit(entries.Update(record, return_max > 0, self._clock(), return_max or self._twins_max))
        self.stir()
        return bool(first)

    async def store_prekey(self, twin_id: int, prekey: bytes) -> None:
        await self.catch_up()  # another relay may just have stored the key that signed it
        if await self._with_prekey(twin_id, prekey) is not None:  # keeps forgeries and duplicates out of the log
            await self._commit(entries.NewPrekey(twin_id, prekey, self._clock()))
            self.stir()

    async def store_name(self, signed: SignedName, twin: Twin) -> None:
        raise RegistryRefused("a shared registry stores no names: list them under [names] in each site's configuration")

    async def delete(self, twin_id: int) -> bool:
        raise RegistryRefused(NO_DELETING)

    async def id_of(self, account: bytes) -> int | None:
        return await self._read(partial(super().id_of, account), lambda found: found is None)

    async def record(self, twin_id: int) -> bytes | None:
        return await self._read(partial(super().record, twin_id), lambda found: found is None)

    async def records(self, twin_ids: Sequence[int]) -> list[bytes]:
        return await self._read(partial(super().records, twin_ids), lambda found: len(found) < len(twin_ids))

    async def record_page(self, after: int, limit: int) -> tuple[list[bytes], int | None]:
        return await self._read(partial(super().record_page, after, limit), lambda _: False)

    async def changes(self, after: int | None, limit: int, *, excluded: bool = False) -> Changes:
        return await self._read(partial(super().changes, after, limit), lambda found: found.restored)

    async def catch_up(self) -> None:
        await self._current_cluster()

    @property
    def is_cut_off(self) -> bool:
        return self.member_state is MemberState.CUT_OFF

    async def _check_member(self) -> None:
        try:
            async with _px_timeout(), connected(self._socket) as line:
                self._note_state(_state_of(await line.status()))
        except NoAgreement:
            self._note_state(MemberState.CUT_OFF)

    def _note_state(self, state: MemberState) -> None:
        if state is not self.member_state:
            self.member_state = state
            self.stir()

    async def close(self) -> None:
        await end_tasks(self._rounds)

    async def _read(self, read: Callable[[], Awaitable[T]], lacks: Callable[[T], bool]) -> T:
        if (await position_of(self._redis)).whole and not lacks(found := await read()):
            return found
        await self.catch_up()
        return await read()

    async def _current_cluster(self) -> str:
        """Wait until the local copy of the registry has applied all changes committed to the px log, and return the px
        cluster's id.

        Concurrent callers share one query to the cluster.
        """
        if self._next_round is None:
            self._next_round = self._rounds.keep(asyncio.create_task(self._round()))
        async with _px_timeout():
            outcome = await asyncio.shield(self._next_round)
        if isinstance(outcome, RegistryUnavailable):
            raise type(outcome)(outcome.detail)
        return outcome

    async def _round(self) -> str | RegistryUnavailable:
        async with self._one_round:
            self._next_round = None
            try:
                async with _px_timeout(), connected(self._socket) as line:
                    status = await _poll(line.status, lambda found: found["majority"] and found["cluster"])
                    self._note_state(_state_of(status))
                    number = await line.read()
                    cluster: str = status["cluster"]
                    position = partial(position_of, self._redis)
                    while True:
                        at = await _poll(
                            position, lambda at: at.cluster == cluster and at.whole and at.number >= number
                        )
                        if at.number == number or at.number <= await line.read():
                            return cluster
                        await asyncio.sleep(RETRY_S)  # the log was rolled back; the follower rebuilds the replica
            except RegistryUnavailable as error:
                return error

    async def _commit(self, entry: entries.Entry) -> Any:
        return await self._commit_data(entries.encode(entry))

    async def _commit_data(self, data: bytes) -> Any:
        """Commit a registry change to the px log, and return the result of applying it.

        The change is submitted only after a quorum of px members has responded. So uncommitted changes do not
        accumulate during an outage.
        """
        feed = SHARED_FEED_PREFIX + await self._current_cluster()
        async with _px_timeout(), connected(self._socket) as line:
            name = keys.agreed_outcome(feed, await self._submit(line, data))
            return entries.read_outcome(await _poll(lambda: answer_of(self._redis.get(name)), bool))

    async def _submit(self, line: MemberSocket, data: bytes) -> int:
        """Submit data to the px log through the local member, and return the number of the new entry.

        px deduplicates submissions by client id and sequence number. Every member remembers each client id, so this
        reuses ids to keep them few. An id is discarded if the outcome of its last submission is unknown.
        """
        while True:
            client, seq = self._idle_clients.pop() if self._idle_clients else (secrets.token_hex(16), 1)
            try:
                [number] = await line.submit(client, seq, [data])
            except Forgotten:
                continue
            self._idle_clients.append((client, seq + 1))
            return number or 0


def _state_of(status: dict[str, Any]) -> MemberState:
    if not status["majority"] or status["disk_full"]:
        return MemberState.CUT_OFF
    return MemberState.WARNS if status.get("problems") else MemberState.HEALTHY


@asynccontextmanager
async def _px_timeout() -> AsyncIterator[None]:
    """Limit the px operations in the block to `AGREE_S_MAX` seconds.

    Turn a timeout or an unreachable px member into `RegistryUnavailable`, with a message that is safe to show to
    untrusted clients.
    """
    try:
        async with asyncio.timeout(AGREE_S_MAX):
            yield
    except TimeoutError:
        raise NoAgreement(_NO_MAJORITY) from None
    except MemberUnavailable as error:
        raise NoAgreement("the px member of this relay does not respond; see the relay's log") from error


async def _poll(read: Callable[[], Awaitable[T]], is_done: Callable[[T], object]) -> T:
    """Call `read` with exponential backoff until `is_done` accepts the result, and return that result."""
    pause_s = _POLL_S_FIRST
    while not is_done(found := await read()):
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _POLL_S_MAX)
    return found
