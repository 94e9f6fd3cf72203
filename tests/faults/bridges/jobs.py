"""Jobs that a worker runs at the target, while operators change who publishes and reads which of them."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.checker import JobChecker, Message, Run, Status
from tests.faults.bridges.faults import Fault, Turn
from tests.faults.bridges.flows import StreamFlow
from tests.faults.bridges.processes import Unavailable, retry

KINDS = ("a", "b")
_WORKER = {"durable_name": "worker", "ack_policy": "explicit", "ack_wait": 5 * 10**9}


class JobFlow(StreamFlow):
    """A stream with the subjects `NAME.KIND.SERIAL`. If the origin is a work queue, its publications are durable."""

    write_every_s = 1.5

    def __init__(
        self, name: str, origin: Bridge, target: Bridge, seed: int, is_odd: bool, retentions: tuple[str, str]
    ) -> None:
        super().__init__(name, origin, target, seed, is_odd, dedupe_s=1)
        self._retentions = dict(zip((origin, target), retentions, strict=True))
        self.is_durable = self._retentions[origin] == "workqueue"
        self.checker = JobChecker(name, drains=self.is_durable, shared=frozenset(KINDS))
        self.group = name.lower()
        self.remedies = {}  # a rewind would run finished jobs again
        self._serial = 0
        self._runs: set[Run] = set()

    def install(self) -> None:
        self.create(self.origin)
        self.create(self.target)
        worker = {"stream_name": self.name, "config": _WORKER}
        retry(lambda: self.target.nats.api(f"CONSUMER.CREATE.{self.name}.worker", worker))
        self.publish(_filters(KINDS))
        self.subscribe([">"])

    def publish(self, filters: Iterable[str], readers: Iterable[str] = ("subscriber",)) -> None:
        table, usual = self.publication
        settings = usual | {"readers": list(readers), "durable": self.is_durable}
        self.origin.set_entries(self.name, *((table, settings | {"subject": self.prefix + one}) for one in filters))

    def subscribe(self, filters: Iterable[str]) -> None:
        table, settings = self.subscription
        self.target.set_entries(self.name, *((table, settings | {"subject": self.prefix + one}) for one in filters))

    def write(self, payload: bytes | None = None, kind: str = "") -> None:
        with self.writing, suppress(Unavailable):
            self._serial += 1
            kind = kind or self._random.choice(KINDS)
            self.origin.nats.request(f"{self.prefix}{kind}.{self._serial}".encode(), payload or b"job")
            self.checker.accepted[self._serial] = kind
            self.written += 1

    def _settings(self, side: Bridge) -> dict[str, object]:
        return super()._settings(side) | {"subjects": [self.filter], "retention": self._retentions[side]}

    def _read(self, side: Bridge, use_cache: bool) -> list[Message] | list[Run]:
        if side is self.origin:
            return side.nats.scan(self.name, self.filter, [] if self.is_durable else self.contents[side])
        for run in side.nats.work(self.name, "worker"):
            self._runs.add(run)  # the server's own redelivery is the same run
        return sorted(self._runs, key=lambda run: (run.stored_s, run.serial))

    def _check(self, now_s: float, status: Status) -> None:
        if self._retentions[self.target] == "workqueue":
            self.checker.interruptions = self.target.interruptions()
        super()._check(now_s, status)


def _filters(kinds: Iterable[str]) -> list[str]:
    return [f"{kind}.>" for kind in kinds]


@contextmanager
def _change(turn: Turn, shared: Iterable[str]) -> Iterator[None]:
    """Change settings while jobs wait. From then on, the jobs of the `shared` kinds have to arrive."""
    checker = turn.flow.checker
    checker.shared &= frozenset(shared)
    with turn.maybe_offline():
        turn.burst(6)
        yield
        turn.burst(6)
    checker.shared = frozenset(shared)


def _keep(turn: Turn) -> None:
    """Give the bridges time to apply the settings, and to work with them."""
    turn.wait(6)
    turn.burst(6)
    turn.wait(max(turn.seconds, 4))


def _publish_all(turn: Turn) -> None:
    """The filter of a durable publication stays, because its consumer has it."""
    forms = (_filters(KINDS), ["a.*", "b.*"], [">"])
    filters = forms[0] if turn.flow.is_durable else turn.random.choice(forms)
    with _change(turn, KINDS):
        turn.log(f"publishes {filters}")
        turn.flow.publish(filters)


def _subscribe_to_all(turn: Turn) -> None:
    forms = ([">"], _filters(KINDS), ["a.>", ">"], ["*.>"])
    filters = turn.random.choice(forms)
    with _change(turn, KINDS):
        turn.log(f"subscribes to {filters}")
        turn.flow.subscribe(filters)


def _reduce_publications(turn: Turn, kinds: list[str]) -> None:
    with _change(turn, kinds):
        turn.flow.publish(_filters(kinds))
    _keep(turn)
    _publish_all(turn)


def _reduce_subscriptions(turn: Turn, kinds: list[str]) -> None:
    with _change(turn, kinds):
        turn.flow.subscribe(_filters(kinds))
    _keep(turn)
    _subscribe_to_all(turn)


def _add_kind(turn: Turn, *, is_published_first: bool) -> None:
    """Jobs of a new kind wait, and later ones pass them, until both sides have named it."""
    flow = turn.flow
    kinds = (*KINDS, f"new{flow.written}")
    flow.checker.shared = frozenset(KINDS)
    flow.publish(_filters(kinds if is_published_first else KINDS))
    flow.subscribe(_filters(KINDS) if is_published_first else [">"])
    turn.wait(4)
    for _ in range(5):
        flow.write(kind=kinds[-1])
    count = list(flow.checker.accepted.values()).count(kinds[-1])
    _keep(turn)
    with _change(turn, kinds):
        flow.publish(_filters(kinds))
        flow.subscribe([">"])
    while not turn.wait(3):  # the next fault would end the publication
        if len({run.serial for run in flow.contents[turn.target] if run.kind == kinds[-1]}) >= count:
            break
    turn.wait(20 if flow.is_durable else 0)  # for the last confirmation


def _remove_reader(turn: Turn) -> None:
    with _change(turn, ()):
        turn.flow.publish(_filters(KINDS), readers=[turn.origin.name])
    _keep(turn)
    _publish_all(turn)


def _add_reader(turn: Turn) -> None:
    """The further reader never reads, and so holds a durable queue until it is removed."""
    with _change(turn, KINDS):
        turn.flow.publish(_filters(KINDS), readers=[turn.target.name, turn.origin.name])
    _keep(turn)
    _publish_all(turn)


def _leave_group(turn: Turn) -> None:
    """The subscriber reads one kind by its name, and the other through a group, which it leaves and joins again."""
    flow = turn.flow
    table, settings = flow.publication
    by_name = settings | {"subject": f"{flow.prefix}a.>"}
    by_group = settings | {"subject": f"{flow.prefix}b.>", "readers": [f"@{flow.group}"]}
    turn.relay.command("group", "add", flow.group, turn.target.name)
    turn.origin.set_entries(flow.name, (table, by_name), (table, by_group))
    turn.wait(4)
    with _change(turn, ["a"]):
        turn.relay.command("group", "remove", flow.group, turn.target.name)
    _keep(turn)
    with _change(turn, KINDS):
        turn.relay.command("group", "add", flow.group, turn.target.name)


def _fill(turn: Turn, side: Bridge) -> None:
    with turn.flow.lock, turn.flow.writing:  # the worker rests
        waiting = retry(lambda: side.nats.state(turn.flow.name))["messages"] + len(turn.flow.checker.missing)
        turn.flow.update(side, discard="new", max_msgs=waiting + 20)
        turn.burst(40)
        turn.wait(min(turn.seconds, 10))
    turn.flow.update(side)


_SETTINGS: dict[str, Fault] = {
    "narrow-publication": lambda turn: _reduce_publications(turn, [turn.random.choice(KINDS)]),
    "remove-publication": lambda turn: _reduce_publications(turn, []),
    "add-publication": lambda turn: _add_kind(turn, is_published_first=False),
    "narrow-subscription": lambda turn: _reduce_subscriptions(turn, [turn.random.choice(KINDS)]),
    "remove-subscription": lambda turn: _reduce_subscriptions(turn, []),
    "widen-subscription": lambda turn: _add_kind(turn, is_published_first=True),
    "remove-reader": _remove_reader,
}
FAULTS = _SETTINGS | {"leave-group": _leave_group}
DURABLE_FAULTS = _SETTINGS | {
    "add-reader": _add_reader,
    "fill-origin-queue": lambda turn: _fill(turn, turn.origin),
    "fill-target-queue": lambda turn: _fill(turn, turn.target),
}
