"""A KV bucket. What counts is the latest value of each key, whichever messages led to it."""

from contextlib import suppress
from hashlib import sha256

from tests.faults.bridges import faults
from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.checker import BucketChecker, Message, Status
from tests.faults.bridges.faults import Fault, Turn
from tests.faults.bridges.flows import StreamFlow
from tests.faults.bridges.processes import Unavailable, retry

_DELETE = b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n"
_PURGE = b"NATS/1.0\r\nKV-Operation: PURGE\r\nNats-Rollup: sub\r\n\r\n"


class ValueFlow(StreamFlow):
    """The stream `KV_NAME`, whose keys are put, deleted and purged."""

    write_every_s = 3.0

    def __init__(self, name: str, origin: Bridge, target: Bridge, seed: int, is_odd: bool) -> None:
        super().__init__(name, origin, target, seed, is_odd, dedupe_s=1)
        self.checker = BucketChecker(name)

    @property
    def prefix(self) -> str:
        return f"$KV.{self.name.removeprefix('KV_')}."

    def write(self, payload: bytes | None = None) -> None:
        with self.writing, suppress(Unavailable):
            if not self.written:
                self.put("oldest")  # without an older key, a compaction looks like a purge, which removes nothing
            if self.target.keeps_values(self.name):  # do what the warning advises
                for subject, _ in self._values(self.target).items() - self._values(self.origin).items():
                    self.put(subject.removeprefix(self.prefix))
            key = f"key{self._random.randrange(8)}"
            if self._random.random() < 0.2:
                self.remove(key, self._random.choice((_DELETE, _PURGE)))
            else:
                self.put(key)

    def put(self, key: str, size: int = 8) -> None:
        value = self._random.randbytes(size)
        self.checker.published.add((self.prefix + key, sha256(value).hexdigest()))
        self.origin.nats.request((self.prefix + key).encode(), value)
        self.written += 1

    def remove(self, key: str, marker: bytes = _DELETE) -> None:
        self.origin.nats.request((self.prefix + key).encode(), b"", marker)
        self.written += 1

    def _settings(self, side: Bridge) -> dict[str, object]:
        of_bucket = {"max_msgs_per_subject": 3, "allow_rollup_hdrs": True, "deny_delete": True, "discard": "new"}
        return super()._settings(side) | of_bucket | {"subjects": [self.filter]}

    def _read(self, side: Bridge, use_cache: bool) -> list[Message]:
        return side.nats.latest(self.name)

    def _check(self, now_s: float, status: Status) -> None:
        error = status.error or ("values are kept" if self.target.keeps_values(self.name) else "")
        self.checker.sample(now_s, Status(error), self._values(self.origin), self._values(self.target))

    def _values(self, side: Bridge) -> dict[str, str]:
        live = (one for one in self.contents[side] if b"KV-Operation" not in one.header_block)
        return {one.subject.decode(): one.payload_digest for one in live}


def _compact(turn: Turn) -> None:
    """A key is deleted and its marker removed, as by `nats kv compact`, before the subscriber has seen it."""
    flow = turn.flow
    key = f"gone{flow.written}"
    retry(lambda: flow.put(key))
    turn.wait(5)
    with turn.random.choice((turn.origin, turn.target)).stopped():
        retry(lambda: flow.remove(key))
        retry(lambda: turn.origin.nats.api(f"STREAM.PURGE.{flow.name}", {"filter": flow.prefix + key}))
        turn.burst(turn.random.choice((0, 30)))


def _fill(turn: Turn) -> None:
    """The target has no room for a key's second value, but would take its third."""
    flow = turn.flow
    flow.update(turn.target, max_bytes=retry(lambda: turn.target.nats.state(flow.name))["bytes"] + 30_000)
    with turn.maybe_offline():
        for size in (8, 80_000, 8):
            retry(lambda size=size: flow.put("large", size))
    turn.hold()
    flow.update(turn.target)


FAULTS: dict[str, Fault] = {
    "compact-keys": _compact,
    "fill-target-keys": _fill,
    "restore-origin-keys": faults.STREAM["restore-origin-stream"],
    "restore-target-keys": faults.STREAM["restore-target-stream"],
    "recreate-target-keys": faults.STREAM["recreate-target-stream"],
}
