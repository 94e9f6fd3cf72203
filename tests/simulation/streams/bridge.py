"""One run of a subscriber, from its start until it has caught up. Only the loop of `Follower` is imitated."""

from collections import Counter
from contextlib import suppress
from functools import lru_cache
from math import inf
from typing import NamedTuple

from rmb_peer.bridges.configuration.subscription import CopyOptions, Subscription
from rmb_peer.bridges.core.positions import Step, VerifiedResponse, step
from rmb_peer.bridges.core.start import ALL, Start
from rmb_peer.bridges.core.subjects import intersection
from rmb_peer.bridges.messages.stream_copy import StreamCopy
from rmb_peer.bridges.nats.target import NotStored
from tests.simulation.streams.servers import AUTHOR, CREATED_NS, Killed, Machine, Stream, proof


class Settings(NamedTuple):
    filter: str = "s.>"
    share: str = "s.>"
    start: Start = ALL
    retention: str = "limits"

    @property
    def served(self):
        return intersection(self.filter, self.share)


class Result(NamedTuple):
    """The state after a run, and what the status said: how many repeats (a refill names no number), and a loss."""

    target: Stream
    saved: frozenset
    now_ns: int
    announced: float
    asks: bool


@lru_cache(maxsize=20_000)
def run(mode, settings, source, target, saved, now_ns):
    """Run the bridge. `mode` is `run`, `mirror`, `crash before a save` or `crash after a save`."""
    machine = Machine(target, saved, now_ns, settings.retention, dies_at_write=mode == "crash before a save")
    subscription = Subscription(AUTHOR, (1,), settings.filter, options=CopyOptions(settings.start))
    counts = Counter()
    copy = StreamCopy(subscription, "S", machine, machine, counts, lambda: 0.0)
    needs_start = False
    try:
        with suppress(Killed):
            assert not list(_follow(copy, mode, source, settings.served).__await__()), "nothing here waits"
    except NotStored as error:
        needs_start = "set `start`" in str(error)
        if not needs_start:
            raise
    return Result(
        machine.stream,
        frozenset(machine.saved.items()),
        machine.now_ns,
        inf if counts["target recreated"] and not copy.needs_operator else counts["may be repeated"],
        copy.needs_operator or needs_start,
    )


async def _follow(copy, mode, source, served):
    for _ in range(8):
        await copy.load()
        assert not await copy.is_target_changed()
        if made := _from_mirror(copy, source, served) if mode == "mirror" else await _from_author(copy, source, served):
            break
    assert made, "reading restarts for ever"
    await copy.store(made, {one.sequence: proof(one) for one in made.records}, from_author=mode != "mirror")
    copy.note_pending(0)
    if mode != "crash after a save":
        await copy.close()


def _from_mirror(copy, source, served):
    """The mirror has only the newest message."""
    return Step(copy.progress.reached, source.matching(served)[-1:], copy.progress.reached, share=(served,))


async def _from_author(copy, source, served):
    progress = copy.progress
    is_starting = progress.start != ALL
    after = source.at(source.before(progress.start.time_ns)) if is_starting else source.resume(progress.position)
    if is_starting or after.sequence != progress.position.sequence:
        return await copy.move(after)
    if await copy.take_share((served,)):
        return None
    records = source.matching(served, after.sequence)
    end = source.at(source.last) if source.matching(">", after.sequence) else after
    first = source.last + 1 - len(source.records)
    response = VerifiedResponse(CREATED_NS, after.sequence, list(records), end.sequence, first, 0, end.time_ns)
    made = step(progress.position, response)
    copy.pass_expired(made)
    return made
