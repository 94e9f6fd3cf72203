"""The receiver's side of a request to resend. The request waits in Redis until the sender has answered on each uid."""

import asyncio
import json
import logging
from collections import Counter
from collections.abc import Callable, Mapping

from rmb_peer.durable import keys, wire
from rmb_peer.durable.lanes import report_queue
from rmb_peer.durable.resending.exchange import Exchange
from rmb_peer.durable.resending.failures import ENDED, SOURCE, outcomes_text
from rmb_peer.protocol.pb.durable_pb2 import Resend
from rmb_peer.queues.keys import PROBE
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.script import Script

LOOK_S = 1.0
"""Seconds between the searches for an operator's new request, while any failure is recorded."""

_LOG = get_logger("durable")


class Asking:
    """The tasks that ask, one per sender. Set `has_failures` when Redis may have got one."""

    def __init__(self, exchange: Exchange, has_failures: asyncio.Event, name_of: Callable[[int], str | None]) -> None:
        self._exchange = exchange
        self._store = exchange.shared.queue.store
        self._has_failures = has_failures
        self._name_of = name_of
        self._script = Script(SOURCE, (PROBE,))
        self._served: set[int] = set()

    async def run(self) -> None:
        """Carry out the operator's requests, also those from before a restart, until cancelled."""
        async with TaskGroup() as tasks:
            while True:
                self._has_failures.clear()
                commands = [("SMEMBERS", keys.RESEND_SENDERS), ("SRANDMEMBER", keys.FAILURE_SENDERS)]
                asked, any_sender = await self._store.call_many(commands)
                for twin in set(map(int, asked)) - self._served:
                    self._served.add(twin)
                    tasks.create_task(self._serve(twin))
                if any_sender is None:
                    await self._has_failures.wait()
                else:  # a resent message takes its failure away, but leaves the rest
                    await self._store.run(self._script, ("tidy", any_sender))
                await asyncio.sleep(LOOK_S)

    async def polled(self, twin: int, poll: Resend) -> Resend:
        """Take the outcomes in a sender's poll, and return the next uids."""
        if poll.uids:
            await self._settle(twin, dict(zip(poll.uids, poll.outcomes, strict=False)))
        asked = await self._next_part(twin)
        has_failures = bool(asked) or bool(await self._store.run(self._script, ("tidy", twin)))
        return Resend(uids=await self._reported(twin, asked), has_failures=has_failures)

    async def _serve(self, twin: int) -> None:
        timing = self._exchange.shared.timing
        delay_s = timing.retry_first_s
        try:
            while asked := await self._next_part(twin):
                if await self._exchange.departures.final_error(twin):
                    await self._settle(twin, dict.fromkeys(asked, Resend.DEPARTED))
                elif await self._ask(twin, await self._reported(twin, asked)):
                    delay_s = timing.retry_first_s
                else:
                    await asyncio.sleep(delay_s)
                    delay_s = min(2 * delay_s, timing.retry_max_s)
        finally:
            self._served.discard(twin)

    async def _ask(self, twin: int, uids: list[str]) -> bool:
        """Ask a sender, and return whether that has settled any of the uids."""
        if not uids or (ack := await self._exchange.request(twin, Resend(uids=uids))) is None:
            return False
        return await self._settle(twin, dict(zip(uids, ack.resend.outcomes, strict=False)))

    async def _next_part(self, twin: int) -> dict[str, bytes]:
        """Return the oldest asked uids, each with its member of the sorted set."""
        count = min(wire.RESEND_UIDS_MAX, max(1, self._exchange.shared.batch_bytes // 128))
        members = await self._store.call(("ZRANGE", f"{keys.RESEND_ASKED_PREFIX}{twin}", 0, count - 1))
        return {json.loads(member)[0]: member for member in members}

    async def _reported(self, twin: int, asked: Mapping[str, bytes]) -> list[str]:
        """Return the uids, or none while the report on one of them waits: its sender may have no letter yet."""
        queue = report_queue(twin)
        if asked and await self._store.call(("EXISTS", keys.QUEUE_PREFIX + queue)):
            ranges = [(f"[{uid} {queue} ", f"({uid} {queue}!") for uid in asked]
            if any(await self._store.call_many([("ZLEXCOUNT", keys.INDEX, *bounds) for bounds in ranges])):
                return []
        return list(asked)

    async def _settle(self, twin: int, outcomes: Mapping[str, int]) -> bool:
        """Record the final outcomes, and return whether there were any. One of a later release counts as `UNFIT`."""
        words: list[bytes | str | int] = []
        counts = Counter[str]()
        for uid, member in (await self._next_part(twin)).items():
            if (outcome := outcomes.get(uid, Resend.LATER)) != Resend.LATER:
                name = Resend.Outcome.Name(outcome if outcome in Resend.Outcome.values() else Resend.UNFIT)
                words += member, name, int(name in ENDED)
                counts[name] += 1
        if words:
            await self._store.run(self._script, ("settle", twin, *words))
            text = "a request to resend failed messages has an outcome"
            event(_LOG, logging.INFO, text, site=self._name_of(twin) or twin, outcome=outcomes_text(counts))
        return bool(words)
