"""The sender's side of a request to resend. A sender that has to fetch its reports also polls for such requests."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Sequence

from redis.exceptions import RedisError

from rmb_peer.durable import keys, wire
from rmb_peer.durable.endings import Ending, reported_ending
from rmb_peer.durable.letters.reader import LetterReader
from rmb_peer.durable.resending.exchange import Exchange
from rmb_peer.durable.resending.letters import resend
from rmb_peer.durable.scripts import lua
from rmb_peer.durable.sending.fetching import SLOWER
from rmb_peer.protocol.pb.durable_pb2 import Message, Resend
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import open_synchronous_redis
from rmb_peer.store.script import Script

ANSWER_S_MAX = 5.0
"""Timeout of each Redis command. It is short, because the process cannot exit during a retry."""

_LOG = get_logger("durable")


class Answering:
    """Retries letters for one asking site at a time."""

    def __init__(
        self, exchange: Exchange, redis_url: str, names: SiteNames, denies: Callable[[int, str], bool]
    ) -> None:
        """`denies` returns whether a deny rule matches a twin and a command."""
        self._exchange = exchange
        self._store = exchange.shared.queue.store
        self._redis_url = redis_url
        self._names = names
        self._denies = denies
        self._turn = asyncio.Lock()
        self._waiting: set[int] = set()
        self._resent: Lru[tuple[int, str], bool] = Lru(4 * wire.RESEND_UIDS_MAX)
        """For a request that is repeated because its response was lost."""
        self._on_set = Script(lua("set_member.lua"), (keys.RESEND_POLLED,))
        self._polled: set[int] = set()
        self._has_news: set[int] = set()
        self._is_due = asyncio.Event()

    async def asked(self, twin: int, uids: Sequence[str]) -> Resend:
        """Carry out a twin's request, and return the outcomes. There are none if it should ask again."""
        if self._denies(twin, wire.RESEND_COMMAND):
            outcomes = dict.fromkeys(uids, Resend.DENIED)
        elif (found := await self._in_turn(twin, uids)) is None:
            return Resend()
        else:
            outcomes = found
        counts = Counter(Resend.Outcome.Name(outcome).lower() for outcome in outcomes.values())
        if counts.keys() - {"later"}:
            text = "a site has asked to resend the messages that it failed"
            event(_LOG, logging.INFO, text, site=self._names.peek_name(twin) or twin, **counts)
        for uid, outcome in outcomes.items():
            if outcome == Resend.RESENT:
                self._resent.put((twin, uid), True)
        return Resend(outcomes=[Resend.RESENT if self._resent.get((twin, uid)) else outcomes[uid] for uid in uids])

    async def fetched(self, twin: int, reports: Sequence[Message]) -> None:
        """Begin to poll a twin if these reports have a failure, because its requests may not arrive here."""
        if any(one.kind == Message.FINISHED and reported_ending(one) is Ending.FAILED for one in reports):
            self._has_news.add(twin)
            await self._store.run(self._on_set, ("SADD", twin))
            self._is_due.set()

    async def run(self) -> None:
        """Poll, also for the failures of an earlier run, until cancelled."""
        async with TaskGroup() as tasks:
            while True:
                self._is_due.clear()
                for twin in set(map(int, await self._store.call(("SMEMBERS", keys.RESEND_POLLED)))) - self._polled:
                    self._polled.add(twin)
                    tasks.create_task(self._poll(twin))
                await self._is_due.wait()

    async def _in_turn(self, twin: int, uids: Sequence[str]) -> dict[str, Resend.Outcome] | None:
        if twin in self._waiting or not uids:
            return None
        self._waiting.add(twin)
        try:
            async with self._turn:
                return await asyncio.to_thread(self._resend, twin, uids)
        except RedisError as error:
            event(_LOG, logging.WARNING, "a request to resend has to wait", twin=twin, reason=reason_of(error))
            return None
        finally:
            self._waiting.discard(twin)

    def _resend(self, twin: int, uids: Sequence[str]) -> dict[str, Resend.Outcome]:
        with open_synchronous_redis(self._redis_url, answer_s_max=ANSWER_S_MAX) as redis:
            return resend(
                LetterReader(redis), uids, lambda site: site == str(twin) or self._names.pinned_id(site) == twin
            )

    async def _poll(self, twin: int) -> None:
        """Poll a twin until it records no failure of this site."""
        timing = self._exchange.shared.timing
        delay_s = SLOWER * timing.retry_first_s
        poll = Resend(is_poll=True)
        while True:
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, SLOWER * timing.retry_max_s)
            self._has_news.discard(twin)
            if not await self._exchange.departures.final_error(twin):
                if (ack := await self._exchange.request(twin, poll)) is None:
                    continue
                if ack.resend.has_failures:
                    uids = ack.resend.uids[: wire.RESEND_UIDS_MAX]
                    outcomes = (await self.asked(twin, uids)).outcomes
                    poll = Resend(is_poll=True, uids=uids, outcomes=outcomes)
                    if any(outcome != Resend.LATER for outcome in outcomes):
                        delay_s = SLOWER * timing.retry_first_s
                    continue
            if twin not in self._has_news:
                await self._store.run(self._on_set, ("SREM", twin))
                self._polled.discard(twin)
                self._is_due.set()  # a report may have come meanwhile
                return
