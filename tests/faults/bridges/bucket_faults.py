"""What operators do to buckets, their servers and their settings, each while changes wait to be copied."""

import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress

from tests.faults.bridges.bridge import Bridge, Entry
from tests.faults.bridges.bucket_flow import BucketFlow
from tests.faults.bridges.faults import Fault, Turn
from tests.faults.bridges.processes import Unavailable, retry

NOTICE_S = 6.0
"""Two listings of the publisher."""
_EXCLUDED = ("plain/1", "plain/2", "plain/3")
_BATCH = tuple(f"batch/{number}" for number in range(30))


def _lose_source(turn: Turn, outage: Callable[[], AbstractContextManager[None]]) -> None:
    """The subscriber returns during the outage, and asks for versions that were announced before it."""
    with ExitStack() as stack:
        with turn.target.process.offline():
            turn.flow.change_copied_objects()
            turn.wait(NOTICE_S)
            for flow in turn.flows.values():
                if isinstance(flow, BucketFlow):
                    stack.enter_context(flow.writing)  # SeaweedFS creates a bucket for an admin's upload
            stack.enter_context(outage())
        turn.wait(max(turn.seconds, 20))


def _break_target_proxy(turn: Turn) -> None:
    with turn.target.s3.behind_broken_proxy():
        turn.flow.change_copied_objects()
        turn.wait(NOTICE_S + turn.seconds)


def _restore(turn: Turn, side: Bridge) -> None:
    """Go back to an earlier state of the objects, and of the bridge's files beside them."""
    flow = turn.flow
    bucket, prefix = flow.places[side]
    snapshot = retry(lambda: side.s3.snapshot(bucket, prefix))
    flow.change_copied_objects()
    turn.wait(NOTICE_S + min(turn.seconds, 10))
    with flow.writing, flow.removing(), turn.maybe_offline():
        retry(lambda: side.s3.restore(bucket, prefix, snapshot))
        if side is turn.target:
            retry(flow.note_lost_records)


@contextmanager
def _edited(turn: Turn, side: Bridge, *entries: Entry) -> Iterator[None]:
    """Give a site other entries for the flow during a block."""
    flow = turn.flow
    usual = side.entries[flow.name]
    flow.change_copied_objects()
    with turn.maybe_offline():
        side.set_entries(flow.name, *entries)
    yield
    flow.change_copied_objects()
    with turn.maybe_offline():
        side.set_entries(flow.name, *usual)


def _with(entry: Entry, **settings: object) -> Entry:
    return entry[0], entry[1] | settings


def _narrowed(entry: Entry) -> Entry:
    return _with(entry, exclude=[f"{prefix}*" for prefix in _EXCLUDED])


def _narrow_publication(turn: Turn) -> None:
    flow = turn.flow
    with flow.removing(), _edited(turn, turn.origin, _narrowed(flow.publication)):
        flow.checker.unpublished = _EXCLUDED
        turn.wait(NOTICE_S + turn.seconds)
    flow.checker.unpublished = ()


def _narrow_subscription(turn: Turn) -> None:
    flow = turn.flow
    flow.checker.unsubscribed = _EXCLUDED
    with _edited(turn, turn.target, _narrowed(flow.subscription)):
        turn.wait(NOTICE_S + turn.seconds)
    flow.checker.unsubscribed = ()


def _remove_entry(turn: Turn, side: Bridge) -> None:
    with _edited(turn, side):
        turn.wait(NOTICE_S + turn.seconds)


def _remove_reader(turn: Turn) -> None:
    flow = turn.flow
    with _edited(turn, turn.origin, _with(flow.publication, readers=[turn.origin.twin])):
        with flow.writing, turn.origin.process.offline(signal.SIGTERM):  # so that the new settings apply for certain
            flow.checker.withheld = {flow.put("confidential")}
        turn.wait(NOTICE_S + turn.seconds)
        flow.checker.withheld = set()
    flow.remove("confidential")


def _remove_reader_from_group(turn: Turn) -> None:
    flow = turn.flow
    group = f"{flow.name}-readers"
    turn.relay.command("group", "add", group, turn.origin.name, turn.target.name)
    with _edited(turn, turn.origin, _with(flow.publication, readers=[f"@{group}"])):
        turn.wait(NOTICE_S)
        turn.relay.command("group", "remove", group, turn.target.name)
        flow.change_copied_objects()
        turn.hold()
        turn.relay.command("group", "add", group, turn.target.name)
        turn.hold()


def _interrupt_copy(turn: Turn) -> None:
    """Stop the subscriber when a batch has begun to arrive. Its objects then change, and are deleted in the end."""
    flow = turn.flow
    bucket, prefix = flow.places[turn.target]
    with flow.writing, turn.target.process.offline():
        for key in _BATCH:
            flow.put(key)
        turn.wait(NOTICE_S)
    for _ in range(600):
        with suppress(Unavailable):
            if turn.wait(0.03) or turn.target.s3.etags(bucket, f"{prefix}batch/"):
                break
    with turn.target.process.offline(turn.random.choice((signal.SIGTERM, signal.SIGKILL))):
        for key in _BATCH[::2]:
            flow.put(key)
    turn.wait(NOTICE_S + turn.seconds)
    for key in _BATCH:
        flow.remove(key)


SERVERS: dict[str, Fault] = {
    "unmount-origin-s3": lambda turn: _lose_source(turn, turn.origin.s3.without_disk),
    "proxy-404-origin-s3": lambda turn: _lose_source(turn, turn.origin.s3.behind_broken_proxy),
    "proxy-404-target-s3": _break_target_proxy,
    "restore-origin-bucket": lambda turn: _restore(turn, turn.origin),
    "restore-target-bucket": lambda turn: _restore(turn, turn.target),
}
"""Only one flow may have the outages, because all buckets of a side are on one server."""
SETTINGS: dict[str, Fault] = {
    "narrow-bucket-publication": _narrow_publication,
    "narrow-bucket-subscription": _narrow_subscription,
    "remove-bucket-publication": lambda turn: _remove_entry(turn, turn.origin),
    "remove-bucket-subscription": lambda turn: _remove_entry(turn, turn.target),
    "remove-bucket-reader": _remove_reader,
    "ungroup-bucket-reader": _remove_reader_from_group,
    "interrupt-bucket-copy": _interrupt_copy,
}
