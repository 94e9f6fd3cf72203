"""Routing of requests whose `dst` has site names or a group.

Each site name becomes a request of its own, with its own uid and record. While the name is being resolved, the record
has the destination `UNRESOLVED`. Requests are thus recorded in outbox order, which recovery relies on.

So does each member of a group, and each twin id of the short form, because a relay's error has only the uid. The
records of one request are written in one step before anything is sent: after a restart, they are the group's members.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace

from rmb_peer.gateway.sending.held_requests import HeldRequests
from rmb_peer.gateway.sending.outbox_writer import OutboxEntryTracker, OutboxWriter
from rmb_peer.gateway.sending.outgoing import Outgoing, note_taken
from rmb_peer.gateway.sending.pending import PendingRequests
from rmb_peer.protocol.errors import OtherError, RmbError
from rmb_peer.protocol.ids import request_uid
from rmb_peer.queues.base import UNRESOLVED, LocalQueues, PendingRequest
from rmb_peer.queues.codec.destinations import BESIDE_NAMES
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.group_members import MEMBERS_MAX, GroupMembers
from rmb_peer.registry.name_queue import NameQueue
from rmb_peer.registry.site_names import SiteNames


class NameRouting:
    """Splits requests by site name, and holds each part until its name is resolved."""

    def __init__(
        self,
        names: SiteNames,
        tasks: asyncio.TaskGroup,
        queues: LocalQueues,
        pending: PendingRequests,
        writer: OutboxWriter,
        uid_key: bytes,
        journal: Journal,
        release: Callable[[Outgoing, OutboxEntryTracker, RmbError | None], None],
        groups: GroupMembers,
    ) -> None:
        """Create the router. `release` is called for each held part, with the lookup's error if it has no twin id.

        The other arguments are those of `Outbound`.
        """
        self._unresolved = NameQueue(names, self._resolved, tasks.create_task)
        self._held = HeldRequests(names, self._release_open, tasks.create_task)
        self._groups = groups
        self._queues = queues
        self._pending = pending
        self._writer = writer
        self._uid_key = uid_key
        self._journal = journal
        self._release = release

    def twin_of(self, name: str) -> int:
        """Return the twin id of a site name, or `UNRESOLVED` if it must be looked up."""
        return self._unresolved.names.peek_destination(name) or UNRESOLVED

    def split(self, plans: Sequence[Outgoing]) -> list[Outgoing]:
        """Split each request into one part for all its twin ids and one part for each site name."""
        return [part for plan in plans for part in self._parts(plan)]

    async def expand(self, plans: Sequence[Outgoing]) -> list[Outgoing]:
        """Like `split`, but also make a part for each member of a group, and each twin id of the short form."""
        parts: list[Outgoing] = []
        for plan in plans:
            request = plan.request
            if request is None or plan.name is not None or (not request.names and len(request.destinations) == 1):
                parts.append(plan)
            elif (group := request.group) is not None:
                parts += await (self._recorded_members if plan.taken.remembered else self._members)(plan, group)
                await asyncio.sleep(0)  # a group may have many members, so let other tasks run
            elif request.wants_json and len(request.destinations) > 1 and not await self._has_one_record(plan):
                parts += (self._part(plan, index, site) for index, site in enumerate(request.sites))
            else:
                parts += self.split((plan,))
        return parts

    def shared_trackers(self, outgoing: Sequence[Outgoing]) -> dict[str, OutboxEntryTracker]:
        """Return, by outbox entry, one tracker for all parts of each request that was split."""
        copies: Counter[str] = Counter()
        for plan in outgoing:
            if plan.is_part:
                copies[plan.taken.entry] += len(plan.indices)
        return {entry: OutboxEntryTracker(entry, count, self._writer) for entry, count in copies.items()}

    def must_wait(self, plan: Outgoing) -> bool:
        """Return whether a message is a request whose name is unresolved, or which could overtake a held one."""
        if self._held.busy():
            return plan.waiting is not None
        return plan.name is not None and plan.twin(0) == UNRESOLVED

    def hold(self, plan: Outgoing, tracker: OutboxEntryTracker) -> None:
        """Hold a request with one index until it has its twin and its turn. Its record must be in Redis already."""
        if plan.problem is not None:
            self._release(plan, tracker, plan.problem)
            return
        self._held.put(plan, tracker)
        if plan.name is not None and plan.twin(0) == UNRESOLVED:
            self._unresolved.put(plan.name, plan)

    async def restore_twins(self, outgoing: Sequence[Outgoing]) -> None:
        """Give recovered requests to site names the destinations that were recorded before the restart."""
        plans = [plan for plan in outgoing if plan.taken.remembered and plan.name is not None]
        for plan, record in zip(plans, await self._queues.recall([plan.uid for plan in plans]), strict=True):
            twins = record.destinations if isinstance(record, PendingRequest) else ()
            plan.address_to(twins[0] if twins else UNRESOLVED)

    def _parts(self, plan: Outgoing) -> Sequence[Outgoing]:
        request = plan.request
        if request is None or not request.names:
            return (plan,)
        named = [self._part(plan, index, name) for index, name in enumerate(request.names, len(request.destinations))]
        if not request.destinations:
            return named
        assert plan.waiting is not None
        return [replace(plan, waiting=plan.waiting._replace(written=BESIDE_NAMES), is_part=True), *named]

    def _uid(self, plan: Outgoing, index: int) -> str:
        return request_uid(self._uid_key, f"{plan.taken.entry}/{index}") if index else plan.uid

    def _part(self, plan: Outgoing, index: int, site: int | str, member: str = "", expected: int = 0) -> Outgoing:
        assert plan.request is not None
        assert plan.waiting is not None
        uid = self._uid(plan, index)
        name = site if isinstance(site, str) else None
        if index:
            note_taken(self._journal, uid, plan.taken, plan.request, (site,))
        twin = site if isinstance(site, int) else self.twin_of(site)
        written = plan.request.group or name or ""
        record = plan.waiting._replace(uid=uid, destinations=(twin,), written=written, member=member, expected=expected)
        return replace(plan, waiting=record, indices=(0,), name=name, first_index=index, is_part=True)

    async def _has_one_record(self, plan: Outgoing) -> bool:
        """Return whether a request has one record for all its twin ids together."""
        (record,) = await self._queues.recall([plan.uid]) if plan.taken.remembered else (None,)
        return isinstance(record, PendingRequest) and len(record.destinations) > 1

    async def _members(self, plan: Outgoing, group: str) -> list[Outgoing]:
        try:
            members = await self._groups.of(group)
        except RmbError as error:
            return [replace(self._part(plan, 0, group), problem=error)]
        return [self._part(plan, index, site, members[site], len(members)) for index, site in enumerate(members)]

    async def _recorded_members(self, plan: Outgoing, group: str) -> list[Outgoing]:
        """Return the parts that still have a record. Any of those says how many there were."""
        parts = []
        at = 0
        count = MEMBERS_MAX
        while at < count:
            page = range(at, min(count, 4 * at + 16))  # small at first, because any record lowers `count`
            at = page.stop
            records = await self._queues.recall([self._uid(plan, index) for index in page])
            for index, record in zip(page, records, strict=True):
                if isinstance(record, PendingRequest):
                    count = record.expected
                    if record.member:
                        site = record.destinations[0] or record.member
                        parts.append(self._part(plan, index, site, record.member, count))
        problem = OtherError(f"not sent: no members of {group} were found")
        return parts or [replace(self._part(plan, 0, group), problem=problem)]

    async def _resolved(self, plans: list[Outgoing], twin: int | RmbError) -> None:
        """Record the twin id of the parts that waited for a name, so that they go to the same twin after a restart."""
        if isinstance(twin, int):
            changed = [plan.address_to(twin) for plan in plans]
            await self._queues.readdress(changed)
            self._pending.keep(changed)
        for plan in plans:
            plan.problem = None if isinstance(twin, int) else twin
            self._held.resolved(plan)

    async def _release_open(self, ready: dict[Outgoing, OutboxEntryTracker]) -> None:
        """Release held requests. One that was cancelled or timed out meanwhile is not sent."""
        records = {plan.uid: plan.waiting for plan in ready if plan.waiting is not None}
        still_open = dict(zip(records, await self._queues.still_open(list(records.values())), strict=True))
        for plan, tracker in ready.items():
            ended = None if still_open[plan.uid] else OtherError("it ended while a site name was looked up")
            self._release(plan, tracker, plan.problem or ended)
