"""A bucket whose copy has a trash, and the ways in which its origin loses objects."""

from tests.faults.bridges import bucket_faults, faults
from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.bucket_flow import BucketFlow
from tests.faults.bridges.checker import Status
from tests.faults.bridges.faults import Fault, Turn
from tests.faults.bridges.processes import retry
from tests.faults.bridges.trash_checker import TrashChecker

_TRASH_PREFIX = ".rhio/.rhio/trash/"
_TRASH_DAYS = 30
"""Longer than any campaign, so that nothing expires."""


class TrashFlow(BucketFlow):
    """A bucket whose subscription has `trash-days`."""

    def __init__(self, name: str, origin: Bridge, target: Bridge, seed: int, is_odd: bool) -> None:
        super().__init__(name, origin, target, seed, is_odd)
        self.write_every_s = 4.0
        self.checker = TrashChecker(name)
        table, settings = self.subscription
        self.subscription = (table, settings | {"trash-days": _TRASH_DAYS})

    def finish(self, now_s: float, status: Status) -> None:
        super().finish(now_s, status)
        trash = retry(lambda: self.target.s3.read(self.name, _TRASH_PREFIX, use_cache=False))
        self.in_trash = len(trash)
        self.checker.check_trash(now_s, self.contents[self.target], trash)


def _empty_origin(turn: Turn) -> None:
    """Delete every object, and write none until the publisher has had time to list the empty bucket."""
    flow = turn.flow
    with flow.writing:
        with flow.removing(), turn.maybe_offline():
            retry(lambda: turn.origin.s3.restore(*flow.places[turn.origin], {}))
        turn.wait(bucket_faults.NOTICE_S + min(turn.seconds, 10))
    flow.change_copied_objects()


FAULTS: dict[str, Fault] = {
    "restore-origin-backups": bucket_faults.SERVERS["restore-origin-bucket"],
    "empty-origin-backups": _empty_origin,
    "recreate-origin-backups": faults.BUCKET["recreate-origin-bucket"],
}
"""None of them changes the target, because that would take the trash with it."""
