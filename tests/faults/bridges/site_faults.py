"""A site loses its data directory, and is restored with `rmb-peer backup` and `rmb-peer restore`."""

import shutil
import signal
import time

from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.bucket_flow import BucketFlow
from tests.faults.bridges.checker import StreamChecker
from tests.faults.bridges.faults import Fault, Turn
from tests.faults.bridges.processes import retry


def _run(turn: Turn, site: Bridge, command: str) -> None:
    done = site.run(command, site.folder.with_suffix(".backup"), "--config", site.folder)
    output = (done.stdout + done.stderr).strip()[-300:]
    turn.log(f"{command}: exit {done.returncode}: {output!r}")
    if done.returncode:
        site.failed_commands.append(f"{command}: {output}")


def _change_buckets(turn: Turn) -> None:
    for flow in turn.flows.values():
        if isinstance(flow, BucketFlow) and flow.writing.acquire(timeout=1):  # not during an outage of the origin
            flow.change_copied_objects()
            flow.writing.release()


def _restore(turn: Turn, site: Bridge) -> None:
    shutil.rmtree(site.data)
    _change_buckets(turn)
    _run(turn, site, "restore")


def _move(turn: Turn, site: Bridge) -> None:
    """Nothing happens at the site between backup and restore, so nothing may be repeated."""
    with site.process.offline(signal.SIGTERM):
        _run(turn, site, "backup")
        _restore(turn, site)


def _roll_back(turn: Turn, site: Bridge) -> None:
    """The bridge runs during the backup, and goes on working after it."""
    began_s = time.time()
    checkers = [flow.checker for flow in turn.flows.values() if site is flow.target]
    skipped_before = [(checker, set(checker.skipped)) for checker in checkers if isinstance(checker, StreamChecker)]
    _run(turn, site, "backup")
    _change_buckets(turn)
    turn.wait(min(turn.seconds, 10) + 8)
    with site.process.offline():
        for flow in turn.flows.values():
            if isinstance(flow, BucketFlow) and site is flow.target:
                turn.log(f"{retry(flow.note_lost_records)} objects of {flow.name} have no sidecar")
        for checker, before in skipped_before:
            checker.undone_skips |= set(checker.skipped) - before
        site.rollbacks.append((began_s, time.time()))
        _restore(turn, site)


SITES: dict[str, Fault] = {
    "move-publisher-site": lambda turn: _move(turn, turn.origin),
    "move-subscriber-site": lambda turn: _move(turn, turn.target),
    "restore-publisher-site": lambda turn: _roll_back(turn, turn.origin),
    "restore-subscriber-site": lambda turn: _roll_back(turn, turn.target),
}
