"""Delivery of committed messages from the px log to ordered lists: one Redis list per group (named channel).

Groups at the same log position share one reader of the log. A group whose list is full gets its own reader, so that it
blocks no other group.
"""

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmb_peer.order.core import entries
from rmb_peer.order.member import RETRY_S, founded
from rmb_peer.order.resume_position import checksum, in_cluster, last_inherited, last_shared
from rmb_peer.order.store import OrderStore, Position
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.px.api.socket_client import Agreed, Gap, MemberSocket, MemberUnavailable, connected
from rmb_peer.px.core.validation import is_name
from rmb_peer.queues import keys
from rmb_peer.queues.codec.ordered_messages import GONE, OrderedEntry, write_entry
from rmb_peer.queues.codec.plain_json import with_large_json
from rmb_peer.runtime.concurrency.tasks import TaskGroup, end_tasks
from rmb_peer.runtime.logs import event, get_logger

QUIET_S = 2.0
"""Seconds between checks of the delivery position stored in Redis, while no new px log messages arrive.

The check detects whether Redis has lost its last writes.
"""

FULL_S_FIRST = 0.02
FULL_S_MAX = 1.0
"""Initial and maximum seconds between attempts to push to an ordered list in Redis that accepts no entries, for example
because it is full.
"""

_LOG = get_logger("order")

_Values = list[tuple[int, bytes]]


@dataclass(slots=True)
class Group:
    """The state of delivery from the px log to the Redis list of one group (a named channel of ordered messages).

    Attributes:
        position: how far the log has been delivered to the list, as Redis last reported it.
        obstacle: why the list accepts no entries; empty while it does.
        ahead: by how many message numbers the list is ahead of the local px member's log. It is nonzero only while the
            gateway checks whether the member lags or the log was rolled back.
        notice: a pending notice for the list's consumer that Redis has lost writes.
    """

    name: str
    position: Position
    obstacle: str = ""
    ahead: int = 0
    notice: str = ""

    def moved(self, position: Position, intended: Position | None = None) -> None:
        """Update the group's px log position to the one that Redis reports.

        `intended` is the position that we just wrote, if any. If the position moves backwards and is not `intended`,
        Redis has lost writes. `notice` is then set, to warn the list's consumer.
        """
        before, self.position = self.position, position
        if position != intended and position.cluster in ("", before.cluster) and position.number < before.number:
            self.notice = (
                f"the gateway's Redis went back from number {before.number} to {position.number}: later numbers are "
                "delivered again, and messages that had no receipt yet may be lost"
            )


class _PositionMismatch(Exception):
    """Error: the delivery position that Redis stores for an ordered list is not the expected one.

    Either a reply from Redis was lost, or Redis was rolled back.
    """


class ListDelivery:
    """Delivery worker: follows the px log and pushes each message to its group's Redis list."""

    def __init__(self, socket: Path, store: OrderStore, names: Sequence[str], counts: Counter[str]) -> None:
        """Set up delivery from the px member at `socket` to the Redis lists of the groups (ordered channels) in
        `names`.

        The numbers of delivered messages, gaps and invalid log entries are added to `counts`.
        """
        self._socket = socket
        self._store = store
        self._counts = counts
        self.groups = [Group(name, Position()) for name in names]

    async def run(self) -> None:
        """Deliver messages until cancelled, resuming from the positions in Redis after an interruption."""
        while self.groups:
            positions = await self._store.positions([group.name for group in self.groups])
            together: defaultdict[Position, list[Group]] = defaultdict(list)
            for group, position in zip(self.groups, positions, strict=True):
                group.moved(position)
                together[position].append(group)
            reading = asyncio.create_task(self._read_all(list(together.values())))
            try:  # in its own task: a task group drops a cancellation that coincides with a child's error
                await asyncio.wait([reading])
            finally:
                await end_tasks([reading])
            reading.result()
            await asyncio.sleep(RETRY_S)

    async def _read_all(self, sets: list[list[Group]]) -> None:
        """Deliver px log messages to the groups' Redis lists, with one task for each set of groups at the same log
        position.

        Return when the px member becomes unavailable, or Redis holds a different position than expected.
        """
        try:
            async with TaskGroup() as readers:
                for groups in sets:
                    readers.create_task(self._read(groups, readers))
        except* (MemberUnavailable, _PositionMismatch):
            pass

    async def _read(self, groups: list[Group], readers: asyncio.TaskGroup) -> None:
        """Read the px log from the position that `groups` share, and push each group's messages to its Redis list.

        A group whose list accepts no more entries is moved to a task of its own in `readers`.
        """

        checksums: dict[int, int] = {}

        async def advance(position: Position, values: dict[str, _Values]) -> None:
            if len(groups) == 1:
                await self._push_with_retries(groups[0], position, values.get(groups[0].name, []), checksums)
                return
            await asyncio.gather(
                *(self._push(group, position, values.get(group.name, []), checksums) for group in groups)
            )
            for group in [group for group in groups if group.obstacle]:
                groups.remove(group)
                readers.create_task(self._read([group], readers))

        async with connected(self._socket) as line:
            position, notice = await self._resume(groups, line)
            if notices := {group.name: text for group in groups if (text := notice or group.notice)}:
                await advance(
                    position, {name: [_notice_entry(name, position.number, text)] for name, text in notices.items()}
                )
                for group in groups:
                    if text := notices.get(group.name, ""):
                        event(_LOG, logging.WARNING, "an ordered list is interrupted", group=group.name, reason=text)
                        self._counts["gaps"] += 1
                        group.notice = ""
            line.follow(position.number + 1)
            while groups:
                if any(group.notice for group in groups):
                    raise _PositionMismatch
                found: list[Agreed | Gap] = []
                with suppress(TimeoutError):
                    async with asyncio.timeout(QUIET_S):
                        found = await line.followed()
                values: dict[str, _Values] = {group.name: [] for group in groups}
                checksums = {one.number: checksum(one) for one in found if isinstance(one, Agreed)}
                for one in found:
                    position = Position(position.cluster, one.last if isinstance(one, Gap) else one.number)
                    if await self._collect(one, values):
                        await advance(position, values)
                        values = {group.name: [] for group in groups}
                await advance(position, values)

    async def _resume(self, groups: list[Group], line: MemberSocket) -> tuple[Position, str | None]:
        """Return the px log position from which delivery to the Redis lists of `groups` resumes, and a warning text.

        The text is for the lists' consumers, and is `None` unless the log was rolled back or replaced. `line` is the
        connection to the local px member.
        """
        before = groups[0].position
        status = await founded(line)
        position, notice = in_cluster(before, status)
        if notice and not position.number and (recovered := status.get("recovered")):
            trail = max([await self._store.trail(group.name) for group in groups], key=len)
            if kept := await last_inherited(self._socket, recovered["number"], trail):
                return in_cluster(before, status | {"recovered": {"cluster": before.cluster, "number": kept}})
        last = status["number"]
        for group in groups:
            group.ahead = max(0, position.number - last)
        if position.number > last:  # only a quorum read distinguishes lag from a rollback
            last = await line.read()
        trails = [await self._store.trail(group.name, before.cluster) for group in groups]
        shared = await last_shared(self._socket, position.number, last, max(trails, key=len))
        for group in groups:
            group.ahead = 0
        if shared < position.number:
            notice = f"the px cluster went back to an earlier state: the numbers above {shared} are delivered again, "
            notice += "and may now belong to other messages"
        return position._replace(number=shared), notice

    async def _collect(self, found: Agreed | Gap, values: dict[str, _Values]) -> bool:
        """Convert an item read from the px log to Redis list entries, and append them to `values`.

        `found` is a message, or a range of messages that the log no longer retains. `values` holds the entries to push
        for each ordered list. Return whether the message had a large payload that is stored in several log entries.
        """
        if isinstance(found, Gap):
            for name, of_group in values.items():
                of_group.append(self._gap(name, found))
            return False
        message = entries.decode(found.data)
        if message is None and entries.is_labelled(found.data):
            self._skip_invalid(found)
        if message is None or message.group not in values:
            return False
        group, twin, reference, schema, content = message
        data = content if isinstance(content, bytes) else await self._fetch(content, found.number)
        if data is None:
            values[group].append(self._gap(group, Gap(found.number, found.number)))
        else:
            now_s = found.time_ms // 1000
            member = _member_name(found)
            entry = OrderedEntry(reference, group, str(twin), found.number, data, schema, now_s, member=member)
            value = await with_large_json(write_entry(entry), data, self._store.accepts_value)
            values[group].append((found.number, value))
        return data is not content

    def _skip_invalid(self, found: Agreed) -> None:
        """Count an invalid px log entry that delivery skips.

        Such an entry has the prefix of ordered-list messages but cannot be decoded. Warn only when the count reaches a
        power of two, so that a px member cannot flood the gateway's log.
        """
        self._counts["invalid"] += 1
        if (total := self._counts["invalid"]).bit_count() == 1:
            text = "skipped an invalid entry of an ordered list"
            event(_LOG, logging.WARNING, text, number=found.number, member=_member_name(found), total=total)

    async def _fetch(self, large: entries.Large, number: int) -> bytes | None:
        """Read the parts of a payload that was split over several px log entries, and return the whole payload; `None`
        if the log no longer retains all parts.

        `large` describes the payload, and `number` is the log position of the message that it belongs to.
        """
        assembly = entries.Assembly(large)
        async with connected(self._socket) as line:
            line.follow(min(large.first, number))
            while True:
                for one in await line.followed():
                    if (one.last if isinstance(one, Gap) else one.number) >= number:
                        return assembly.data()
                    if isinstance(one, Agreed):
                        assembly.add(one.data)

    def _gap(self, group: str, gap: Gap) -> tuple[int, bytes]:
        self._counts["gaps"] += 1
        event(_LOG, logging.WARNING, "an ordered list lacks messages", group=group, first=gap.first, last=gap.last)
        return _notice_entry(
            group, gap.last, f"the px member no longer keeps the numbers {gap.first} to {gap.last}", gap
        )

    async def _push(self, group: Group, after: Position, values: _Values, checksums: dict[int, int]) -> int:
        """Push entries of `values` to the Redis list of `group` until it is full. Return the number pushed.

        The list's stored position in the px log advances with each entry. It becomes `after` once all are pushed.
        `checksums` maps px message numbers to checksums, which are stored to detect a later rollback of the log.
        """
        handed = await self._store.hand_over(group.name, group.position, after, values, checksums)
        position, pushed, group.obstacle = handed
        group.moved(position, after)
        self._counts["handed over"] += pushed
        if not group.obstacle and group.position != after:
            raise _PositionMismatch
        return pushed

    async def _push_with_retries(
        self, group: Group, after: Position, values: _Values, checksums: dict[int, int]
    ) -> None:
        backoff = Backoff(FULL_S_FIRST, FULL_S_MAX, lambda: 0.0)  # no jitter: the warning needs the exact maximum
        pause_s = backoff.next_s()
        while True:
            pushed = await self._push(group, after, values, checksums)
            if not group.obstacle:
                return
            values = values[pushed:]
            if pushed:
                backoff.reset()
            previous_s, pause_s = pause_s, backoff.next_s()
            if previous_s < FULL_S_MAX <= pause_s:
                name = keys.ORDER_PREFIX + group.name
                event(_LOG, logging.WARNING, "an ordered list waits for its reader", list=name, reason=group.obstacle)
            await asyncio.sleep(pause_s)


def _member_name(found: Agreed) -> str | None:
    return found.member if found.member and is_name(found.member) else None


def _notice_entry(group: str, number: int, text: str, gap: Gap | None = None) -> tuple[int, bytes]:
    """Build the error entry that tells an ordered list's consumer that messages were skipped or rolled back.

    Return the px message number `number` and the encoded entry. `gap` is the range of skipped message numbers, if any.
    """
    missed = None if gap is None else (gap.first, gap.last)
    return number, write_entry(OrderedEntry(None, group, number=number, error=(GONE, text), missed=missed))
