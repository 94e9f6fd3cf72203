"""The faults. Each one begins, lasts for the time of its turn, and removes its cause again."""

import shutil
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.flows import Flow, StreamFlow
from tests.faults.bridges.processes import Process, retry
from tests.faults.bridges.relay import Relay

BURST = 300
"""More messages than a bridge sends ahead of the target's acknowledgements."""
CALM_S = 60.0
"""How long both bridges run before an optional stop. Constant restarts would hide a wrong status."""


@dataclass(frozen=True, slots=True)
class Turn:
    """One occurrence of a fault.

    Attributes:
        wait: sleeps, but not beyond the end of the campaign.
        operate: runs an `rmb-peer bridge` command at the subscriber.
        flow: the stream or bucket that is hit; `None` for faults that hit all of them.
        flows: all that run, by name.
        log: adds a line to the timeline.
    """

    random: Random
    seconds: float
    wait: Callable[[float], object]
    operate: Callable[..., None]
    origin: Bridge
    target: Bridge
    relay: Relay
    flow: Flow | None
    flows: Mapping[str, Flow]
    log: Callable[[str], None]

    def maybe_offline(self) -> AbstractContextManager[object]:
        """Keep the publisher or the subscriber offline during a block, or, more often, neither."""
        side = self.random.choices((self.origin, self.target, None), (1, 1, 2))[0]
        signals = self.origin.process.signals + self.target.process.signals
        if side is None or any(time.time() - at_s < CALM_S for at_s, _ in signals):
            return ExitStack()
        self.log(f"{side.name} is stopped")
        return side.stopped()

    def sites_beside(self, side: Bridge) -> set[Bridge]:
        """The sites that use the same servers as this one, including itself."""
        return {side} | {flow.origin for flow in self.flows.values() if flow.origin.nats is side.nats}

    def hold(self) -> None:
        self.wait(self.seconds)

    def burst(self, count: int) -> None:
        for _ in range(count):
            self.flow.write(b"burst")


def _kill(turn: Turn, process: Process) -> None:
    with process.offline():
        turn.hold()


def _pause_publisher(turn: Turn) -> None:
    turn.origin.process.send_signal(signal.SIGSTOP)
    turn.hold()
    turn.origin.process.send_signal(signal.SIGCONT)


def _change_nats_user(turn: Turn, side: Bridge, **settings: object) -> None:
    usual = {"password": side.nats_password}
    side.nats.change_bridge_user(usual | settings)
    turn.hold()
    side.nats.change_bridge_user(usual)


def _rotate_nats_password(turn: Turn) -> None:
    side, password = turn.random.choice((turn.origin, turn.target)), turn.random.randbytes(8).hex()
    side.nats.change_bridge_user({"password": password})
    turn.hold()
    for site in turn.sites_beside(side):
        site.nats_password = password
        site.configure()


def _recreate(turn: Turn, side: Bridge) -> None:
    flow: Flow = turn.flow
    with flow.writing if side is turn.origin else ExitStack():  # SeaweedFS creates a bucket for an admin's upload
        flow.delete(side)
        if turn.random.random() < 0.5:
            turn.hold()
        flow.create(side)


def back_up_stream(turn: Turn, side: Bridge) -> Path:
    """Copy the files of the flow's stream."""
    stream = turn.flow.stream_at(side)
    backup = side.nats.process.log.with_name(f"backup-{stream}")
    with side.nats.process.offline(signal.SIGTERM):
        shutil.copytree(side.nats.stream_directory(stream), backup)
    retry(lambda: side.nats.state(stream))
    return backup


def restore_stream(turn: Turn, side: Bridge, backup: Path) -> None:
    stream = turn.flow.stream_at(side)
    files = side.nats.stream_directory(stream)
    with ExitStack() as held:
        for flow in turn.flows.values():
            if isinstance(flow, StreamFlow) and flow.stream_at(side) == stream:
                held.enter_context(flow.lock)
                flow.contents[side] = []
        with side.nats.process.offline(signal.SIGTERM):
            shutil.rmtree(files)
            backup.rename(files)
    retry(lambda: side.nats.state(stream))


def _restore_origin_stream(turn: Turn) -> None:
    """Half of the time, the stream outgrows its old end before the bridge looks."""
    backup = back_up_stream(turn, turn.origin)
    written = turn.flow.written
    turn.burst(20)
    turn.wait(min(turn.seconds, 10) + 5)
    outgrows = turn.random.random() < 0.5
    with turn.origin.process.offline() if outgrows else ExitStack():
        restore_stream(turn, turn.origin, backup)
        turn.burst(turn.flow.written - written + 5 if outgrows else 5)


def _restore_target_stream(turn: Turn) -> None:
    backup = back_up_stream(turn, turn.target)
    turn.burst(20)
    turn.wait(min(turn.seconds, 10) + 5)
    with turn.maybe_offline():
        restore_stream(turn, turn.target, backup)
        turn.burst(5)


def _fill_stream(turn: Turn) -> None:
    with turn.flow.writing:
        # The limit is above all that can arrive meanwhile: a lower one would remove the stream's oldest messages.
        turn.flow.update(turn.target, discard="new", max_msgs=retry(turn.flow.count_messages) + 20)
    turn.burst(40)
    turn.hold()
    turn.flow.update(turn.target)


def _limit_message_size(turn: Turn, *, skips: bool = False) -> None:
    """The target rejects one message and would accept those behind it."""
    turn.flow.update(turn.target, max_msg_size=30_000)
    turn.flow.write(bytes(40_000))
    turn.burst(20 if skips else BURST)
    turn.hold()
    if skips and turn.flow.status.error:
        turn.operate("skip", "--subject", turn.flow.filter)
    turn.flow.update(turn.target)


def _remove_subject(turn: Turn) -> None:
    turn.flow.update(turn.target, subjects=turn.flow.subjects[:1])
    turn.burst(turn.random.choice((10, BURST)))
    turn.hold()
    turn.flow.update(turn.target)


def _add_responder(turn: Turn) -> None:
    response = turn.random.choice((b"ok", b"", b"{}", b'{"error": "busy"}', b'{"stream": "OTHER", "seq": 1}'))
    with turn.target.nats.responder(turn.flow.filter, response):
        if turn.random.random() < 0.5:
            turn.hold()
        else:
            _remove_subject(turn)  # now only the responder replies


def _fill_bucket(turn: Turn) -> None:
    turn.target.s3.set_writable(turn.flow.name, False)
    turn.hold()
    turn.target.s3.set_writable(turn.flow.name, True)


def _revoke_s3_key(turn: Turn, side: Bridge) -> None:
    side.s3.set_secret("revoked-secret")
    turn.hold()
    side.s3.set_secret(side.s3_secret)


def _rotate_s3_key(turn: Turn) -> None:
    side, secret = turn.random.choice((turn.origin, turn.target)), turn.random.randbytes(8).hex()
    side.s3.set_secret(secret)
    turn.hold()
    for site in turn.sites_beside(side):
        site.s3_secret = secret
        site.configure()


Fault = Callable[[Turn], None]

SHARED: dict[str, Fault] = {
    "kill-publisher": lambda turn: _kill(turn, turn.origin.process),
    "kill-subscriber": lambda turn: _kill(turn, turn.target.process),
    "kill-relay": lambda turn: _kill(turn, turn.relay.process),
    "kill-origin-nats": lambda turn: _kill(turn, turn.origin.nats.process),
    "kill-target-nats": lambda turn: _kill(turn, turn.target.nats.process),
    "pause-publisher": _pause_publisher,
    "revoke-origin-nats": lambda turn: _change_nats_user(turn, turn.origin, password="revoked"),
    "revoke-target-nats": lambda turn: _change_nats_user(turn, turn.target, password="revoked"),
    "rotate-nats-password": _rotate_nats_password,
    "deny-origin-nats": lambda turn: _change_nats_user(turn, turn.origin, permissions={"publish": {"deny": ">"}}),
    "deny-target-nats": lambda turn: _change_nats_user(turn, turn.target, permissions={"publish": "$JS.API.>"}),
}
STREAM: dict[str, Fault] = {
    "restore-origin-stream": _restore_origin_stream,
    "restore-target-stream": _restore_target_stream,
    "recreate-origin-stream": lambda turn: _recreate(turn, turn.origin),
    "recreate-target-stream": lambda turn: _recreate(turn, turn.target),
    "fill-target-stream": _fill_stream,
    "limit-message-size": _limit_message_size,
    "skip-rejected-message": partial(_limit_message_size, skips=True),
    "remove-subject": _remove_subject,
    "add-responder": _add_responder,
}
BUCKET: dict[str, Fault] = {
    "kill-origin-s3": lambda turn: _kill(turn, turn.origin.s3.process),
    "kill-target-s3": lambda turn: _kill(turn, turn.target.s3.process),
    "recreate-origin-bucket": lambda turn: _recreate(turn, turn.origin),
    "recreate-target-bucket": lambda turn: _recreate(turn, turn.target),
    "fill-target-bucket": _fill_bucket,
    "revoke-origin-s3": lambda turn: _revoke_s3_key(turn, turn.origin),
    "revoke-target-s3": lambda turn: _revoke_s3_key(turn, turn.target),
    "rotate-s3-key": _rotate_s3_key,
}
ODD_TRAFFIC = "odd-traffic"
"""Odd subjects, headers, keys and metadata; this fault lasts for the whole campaign."""
