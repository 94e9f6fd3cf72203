"""Every state of a received durable message meets every event, on a real Redis. queues/DESIGN.md has the results."""

import json
import re
import time
from pathlib import Path

import pytest

from rmb_peer import queues
from rmb_peer.commands.bulk.declining import cancel_received
from rmb_peer.queues import keys
from rmb_peer.queues.dead.departed import DepartedRequests
from rmb_peer.queues.leasing.lease_upkeep import publish_script
from rmb_peer.queues.lists.cancel_search import CancelSearch
from rmb_peer.queues.lists.overdue_search import OverdueSearch
from rmb_peer.queues.received.formats import State, name_of
from rmb_peer.queues.received.places import LATER
from rmb_peer.queues.received.reading import walk
from rmb_peer.queues.received.search import DeniedSearch, OwedSearch
from tests.durable.test_succession import Lab
from tests.support.stepped_sites import KEEP_S, SHOP, in_seconds, stepped_sites

pytestmark = pytest.mark.slow

EXPIRED_S = 3 * KEEP_S
UNCHANGED = "stays", "taken", "no", "-", "at its expiry"


class Case(Lab):
    """The message `uid`, which has a key. Its sender wants a copy if it fails."""

    async def reach(self, state):
        if state is State.PARKED:
            await self.step("b", "take", 300)
            await self.send("earlier version")
            await self.step("a", "take", 300)
        self.uid = await self.send(
            "job", supersede=True, **{"not_before": in_seconds(600)} if state is State.SCHEDULED else {}
        )
        self.name = name_of(str(SHOP), self.uid)
        self.key = await self.redis.hget(keys.OWED_PREFIX + self.name, "key")
        if state is State.OVERDUE:
            await self.redis.set(keys.EXPIRY_CLOCK, EXPIRED_S)
        if state in (State.LEASED, State.RETRYING, State.OVERDUE):
            self.old = await self.step("a", "take", 300)
        if state is State.RETRYING:
            await self.step("a", "retry", self.old, json.dumps({"err": {"code": 503, "message": "busy"}}), 600)
        if state is State.DEAD:
            await self.depart()

    async def cancel(self):
        search = CancelSearch(self.hub.store, self.hub.lists.removed)
        await search.mark(self.name, time.time() + 60, (), 60)
        await search.remove("work", lambda *_: None, lambda: True)

    async def replace(self):
        await self.hub.durable.receiver.remove_replaced(SHOP, self.uid, "work")

    async def deny(self):
        assert await DeniedSearch(self.hub.store, lambda twin, command: (twin, command) == (SHOP, "work")).step(0) == -1

    async def depart(self):
        departed = DepartedRequests(self.hub.store, lambda *_: None)
        await departed.store({SHOP: "its sender has lost access"})
        await departed.move()

    async def expire(self):
        search = OverdueSearch(
            self.hub.store, lambda *_: None, lambda _: None, lambda: time.time() + EXPIRED_S, keep_overdue=False
        )
        await search.remove_everywhere(b"")
        await OwedSearch(self.hub.store).untaken({self.name: "work"}, remove=True)

    async def decline(self):
        self.hub._inspect(lambda store: cancel_received(store, self.uid))

    async def states(self):
        stored = self.hub._inspect(lambda store: [*walk(store, State.LISTED, State.LEASED, State.OVERDUE, *LATER)])
        letters = [State.DEAD for one in (await self.hub.letters()).values() if one[b"uid"].decode() == self.uid]
        return [one.read()[1] for one in stored if one.head.uid == self.uid] + letters

    async def row(self, before):
        """Return its place, its key, its copy, the cause in its record, and when it is reported."""
        redis, states = self.redis, await self.states()
        has_response = any(self.uid.encode() in one for one in await redis.lrange(keys.LOCAL_REPLIES, 0, -1))
        is_due = await redis.zscore(keys.OWED_DEADLINES, self.name) == 0
        untaken = await redis.hget(keys.OWED_PREFIX + self.name, "untaken")
        return (
            "stays" if states == [before] else " and ".join(one.name.lower() for one in states) or "gone",
            "taken" if await redis.zscore(f"{keys.KEYS_PREFIX}{SHOP}", self.key) else "free",
            "yes" if await redis.exists(keys.FAILED_PREFIX + self.name) else "no",
            f"`{untaken.decode()}`" if untaken else "-",
            "now" if is_due else "as a response" if has_response else "at its expiry",
        )


def documented():
    text = Path(queues.__file__).with_name("DESIGN.md").read_text("utf-8")
    rows = re.findall(r"(?m)^\| (cancel|replace|deny|depart|expire|decline) \| ([a-z, ]+) \| (.*) \|$", text)
    return {(event, state): (*cells.split(" | "),) for event, states, cells in rows for state in states.split(", ")}


@pytest.mark.parametrize("state", State, ids=lambda state: state.name.lower())
@pytest.mark.parametrize("event", ["cancel", "replace", "deny", "depart", "expire", "decline"])
async def test_an_event_does_what_the_design_says(store_of_worker, event, state):
    async with stepped_sites(store_of_worker) as sites:
        case = Case(*sites)
        await publish_script(case.redis)
        await case.reach(state)
        assert await case.states() == [state]
        before = await case.row(state)
        assert state is State.DEAD or before == UNCHANGED
        await getattr(case, event)()
        assert await case.row(state) == documented().get((event, state.name.lower()), before)
