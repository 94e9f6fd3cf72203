"""Two publishers whose streams are copied into one target stream."""

from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.checker import Message
from tests.faults.bridges.faults import Fault, Turn, back_up_stream, restore_stream
from tests.faults.bridges.flows import StreamFlow

TARGET = "SALES"


class ShopFlow(StreamFlow):
    """One publisher's stream, and its part of the target."""

    write_every_s = 2.0

    def __init__(self, name: str, origin: Bridge, target: Bridge, seed: int, is_odd: bool) -> None:
        super().__init__(name, origin, target, seed, is_odd=False, dedupe_s=1)

    def stream_at(self, side: Bridge) -> str:
        return TARGET if side is self.target else self.name

    def _settings(self, side: Bridge) -> dict[str, object]:
        return super()._settings(side) | ({"subjects": ["north.>", "south.>"]} if side is self.target else {})

    def _read(self, side: Bridge, use_cache: bool) -> list[Message]:
        return side.nats.scan(self.stream_at(side), self.filter, self.contents[side] if use_cache else [])


def _restore_target(turn: Turn) -> None:
    """One shop is closed during the restore, and the other's messages take the target past its old end."""
    backup = back_up_stream(turn, turn.target)
    turn.burst(10)
    turn.wait(8)
    others = [one for one in turn.flows.values() if isinstance(one, ShopFlow) and one is not turn.flow]
    with turn.origin.stopped():
        with turn.target.stopped() if turn.random.random() < 0.5 else turn.maybe_offline():
            restore_stream(turn, turn.target, backup)
            for other in others * 40:
                other.write(b"burst")
        turn.wait(max(turn.seconds, 10))


def _close(turn: Turn) -> None:
    with turn.origin.process.offline():
        turn.hold()


FAULTS: dict[str, Fault] = {"restore-shared-target": _restore_target, "kill-one-publisher": _close}
