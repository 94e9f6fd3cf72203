"""The row of a key's latest version at each site. It uses the indexes of cancellations."""

import asyncio
import time
from collections.abc import Collection, Mapping

from rmb_peer.durable import keys
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.ending.key_search import KeyedMessage, KeyOutcome, QueuedKeys, key_name
from rmb_peer.durable.ending.keyed_letters import KeyedLetters
from rmb_peer.durable.ending.unstarted import Proof, Unstarted
from rmb_peer.durable.generations import Generation, Generations, SiteKey
from rmb_peer.durable.lanes import site_of
from rmb_peer.durable.queues import DurableQueue, parse_any_record
from rmb_peer.durable.tracking.places import Steps
from rmb_peer.durable.tracking.rows import delivered_row, failed_row, outcome_row, waiting_row
from rmb_peer.protocol.cancellation import CANCELLED_TEXT
from rmb_peer.queues.codec.tracking import TOO_LATE, Row
from rmb_peer.queues.keys import DEAD

SITES_AT_ONCE = 32


class LatestVersions:
    """Looks a key up at one site after another. A position is the last site."""

    def __init__(
        self, queue: DurableQueue, queued_keys: QueuedKeys, letters: KeyedLetters, unstarted: Unstarted
    ) -> None:
        self._queue = queue
        self._call = queue.call
        self._queued_keys = queued_keys
        self._letters = letters
        self._unstarted = unstarted

    async def steps(self, after: str, key: bytes, sites: Collection[str], names: Mapping[str, str]) -> Steps:
        """Empty `sites` stand for all. `names` has the site names by twin id."""
        queues = await self._queue.destinations()
        self._queued_keys.keep_only(queues)
        if not sites:
            await self._letters.refresh()
            receivers = map(bytes.decode, await self._call("ZRANGE", keys.RECEIVERS, 0, -1))
            sites = {*names, *map(site_of, queues), *receivers, *(one.site for one in self._letters.with_key(key))}
        ids = {name: twin for twin, name in names.items()}
        left = sorted(one for one in {ids.get(site, site) for site in sites} if one > after)
        for start in range(0, len(left), SITES_AT_ONCE):
            part = left[start : start + SITES_AT_ONCE]
            site_keys = (SiteKey(tuple(filter(None, (site, names.get(site)))), key) for site in part)
            for site, row in zip(part, await asyncio.gather(*map(self._row, site_keys)), strict=True):
                yield site, row

    async def _row(self, site_key: SiteKey) -> Row | None:
        """A new version that arrives meanwhile cancels the one that is being read, so read again after that."""
        seen = row = None
        while seen != (current := (await Generations.read(self._call, [site_key])).of(site_key)):
            seen = current
            row = await self._row_in(site_key, current)
        return row

    async def _row_in(self, site_key: SiteKey, generation: Generation) -> Row | None:
        sites = site_key.destinations
        key = generation.key_for(site_key.key)
        if cancelled_key := generation.cancelled_key(site_key.key):
            last = (await self._outcome(sites[0], cancelled_key))[0] or Row(sites[0], "", None)
            if last.state == "handled":
                return last._replace(why=TOO_LATE)
            since = last.since if last.state == "cancelled" else None
            work = "not run" if await self._unstarted.has(Proof.of(SiteKey(sites, key))) else "may be done"
            return last._replace(state="cancelled", since=since, why=CANCELLED_TEXT, work=work)
        live = [one for one in await self._queued_keys.messages(sites, key) if not one.record.duplicate]
        latest = next((one for one in reversed(live) if not one.repeats(live[0])), next(iter(live), None))
        ended, has_run = await self._outcome(sites[0], key)
        if latest and not (has_run and latest.record.message.key):  # otherwise its site will drop it as a repeat
            return await self._live_row(latest)
        failed = await self._failed_row(sites, key)
        is_outdated = failed and ended and ended.state == "handled" and (ended.since or 0) > (failed.since or 0)
        return failed if failed and not is_outdated else ended

    async def _live_row(self, message: KeyedMessage) -> Row | None:
        stored_at = message.stored_at[0]
        if not stored_at.startswith(keys.MESSAGE_PREFIX):
            return delivered_row(stored_at.removeprefix(keys.SPARE_PREFIX), message.record, time.time())
        queued = MessageId.parse(stored_at.removeprefix(keys.MESSAGE_PREFIX).encode())
        return waiting_row(queued, message.record, await self._queue.state(queued.destination, "error"))

    async def _failed_row(self, sites: Collection[str], key: bytes) -> Row | None:
        await self._letters.refresh()
        for letter in reversed([one for one in self._letters.with_key(key) if one.site in sites]):
            for found in await self._call("XRANGE", DEAD, letter.id, letter.id):
                return failed_row(*found)
        return None

    async def _outcome(self, site: str, key: bytes) -> tuple[Row | None, bool]:
        """Return the row for a key's stored outcome, and whether a worker is known to have had it."""
        stored = await self._call("GET", keys.SPARE_PREFIX + key_name(site, key))
        if (outcome := parse_any_record(stored)) is None or (facts := KeyOutcome.parse(stored)) is None:
            return None, False
        return outcome_row(site, outcome), facts.has_run
