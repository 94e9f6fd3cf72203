"""Routing of requests whose `dst` has site names.

Each site name becomes a request of its own, with its own uid and record. While the name is being resolved, the record
has the destination `UNRESOLVED`. Requests are thus recorded in outbox order, which recovery relies on.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace

from rmb_peer.gateway.outbox_writer import OutboxEntryTracker, OutboxWriter
from rmb_peer.gateway.outgoing import Outgoing, note_taken
from rmb_peer.gateway.pending import PendingRequests
from rmb_peer.protocol.errors import OtherError, RmbError
from rmb_peer.protocol.ids import request_uid
from rmb_peer.queues.base import UNRESOLVED, LocalQueues, PendingRequest
from rmb_peer.queues.journal import Journal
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
    ) -> None:
        """Create the router. `release` is called for each held part, with the lookup's error if it has no twin id.

        The other arguments are those of `Outbound`.
        """
        self._unresolved = NameQueue(names, self._resolved, tasks.create_task)
        self._queues = queues
        self._pending = pending
        self._writer = writer
        self._uid_key = uid_key
        self._journal = journal
        self._release = release

    def split(self, plans: Sequence[Outgoing]) -> list[Outgoing]:
        """Split each request into one part for all its twin ids and one part for each site name."""
        return [part for plan in plans for part in self._parts(plan)]

    def shared_trackers(self, outgoing: Sequence[Outgoing]) -> dict[str, OutboxEntryTracker]:
        """Return, by outbox entry, one tracker for all parts of each request that has site names in `dst`."""
        copies: Counter[str] = Counter()
        for plan in outgoing:
            if plan.request is not None and plan.request.names:
                copies[plan.taken.entry] += len(plan.indices)
        return {entry: OutboxEntryTracker(entry, count, self._writer) for entry, count in copies.items()}

    def must_wait(self, plan: Outgoing) -> bool:
        """Return whether a part's name is unresolved, or earlier requests to that name are still held."""
        assert plan.name is not None
        return plan.twin(0) == UNRESOLVED or self._unresolved.busy(plan.name)

    def hold(self, plan: Outgoing, tracker: OutboxEntryTracker) -> None:
        """Hold a part until its name is resolved. Its record must be in Redis already."""
        assert plan.name is not None
        self._unresolved.put(plan.name, (plan, tracker))

    async def restore_twins(self, outgoing: Sequence[Outgoing]) -> None:
        """Give recovered requests to site names the destinations that were recorded before the restart."""
        plans = [plan for plan in outgoing if plan.taken.remembered and plan.name is not None]
        for plan, record in zip(plans, await self._queues.recall([plan.uid for plan in plans]), strict=True):
            twins = record.destinations if isinstance(record, PendingRequest) else ()
            plan.address_to(twins[0] if twins else UNRESOLVED)

    def _parts(self, plan: Outgoing) -> Sequence[Outgoing]:
        request, waiting = plan.request, plan.waiting
        if request is None or not request.names:
            return (plan,)
        assert waiting is not None
        parts = [plan] if request.destinations else []
        for index, name in enumerate(request.names, len(request.destinations)):
            uid = request_uid(self._uid_key, f"{plan.taken.entry}/{index}") if index else waiting.uid
            if index:
                note_taken(self._journal, uid, plan.taken, request, (name,))
            part = replace(plan, waiting=waiting._replace(uid=uid), indices=(0,), name=name, first_index=index)
            part.address_to(self._unresolved.names.peek_destination(name) or UNRESOLVED)
            parts.append(part)
        return parts

    async def _resolved(self, held: list[tuple[Outgoing, OutboxEntryTracker]], twin: int | RmbError) -> None:
        """Release the parts that waited for a name.

        The twin id is recorded first, so that the request goes to the same twin after a restart. A request that was
        cancelled or timed out meanwhile is not sent.
        """
        if isinstance(twin, int):
            changed = [plan.address_to(twin) for plan, _ in held if plan.twin(0) == UNRESOLVED]
            await self._queues.readdress(changed)
            self._pending.keep(changed)
        still_open = await self._queues.still_open([plan.waiting for plan, _ in held if plan.waiting is not None])
        for (plan, tracker), is_open in zip(held, still_open, strict=True):
            if isinstance(twin, RmbError) and plan.twin(0) == UNRESOLVED:
                self._release(plan, tracker, twin)
            else:
                self._release(plan, tracker, None if is_open else OtherError("it ended before its name was resolved"))
