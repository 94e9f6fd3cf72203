"""Seeded interleavings of the real lanes, links and frames, in a model of three relay processes and their Redis.

Frames are lost, processes are killed or paused, and both clients move. No notice of an append ever arrives, so only the
counts in passed envelopes keep the order.
"""

import random
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count

import pytest

from relay.delivery.passing_frames import AT_PEER, RETURNED, SAFE, Outcome, Passed, decode, encode
from relay.delivery.passing_lanes import ENVELOPE_BYTES_MAX, Lanes
from relay.delivery.passing_link import TICK_S, PeerLink
from relay.mailboxes.base import Place
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.lru import Lru

RECEIVER = Address(9)
ENVELOPES = 40
Tell = Callable[[int], None]
Step = Callable[[], None]


@dataclass(eq=False)
class Connection:
    """The receiver's session on one process, by the rules of direct delivery."""

    registration: int
    foreign: int = 0
    behind: bool = True
    read: int = 0
    held: dict[int, Tell] = field(default_factory=dict)
    wire: deque[int] = field(default_factory=deque)


class Process:
    def __init__(self, world: "World", name: str) -> None:
        self.world, self.name = world, name
        self.lanes: Lru = Lru(10)
        self.links: dict[str, PeerLink] = {}
        self.inbox: deque[bytes] = deque()
        self.redis: deque[Step] = deque()
        self.session: Connection | None = None
        self.appending = 0
        self.paused = False
        self.epochs = count(1)

    def now_s(self) -> float:
        return self.world.now_s

    def link_to(self, process: str, twin: int) -> PeerLink | None:
        link = self.links.get(process)
        return link if link is not None and link.up else None

    def fell_back(self, reason: str) -> None:
        self.world.seen[reason] += 1

    def reread(self, owner: Address) -> None:
        if self.session is not None:
            self.session.behind = True

    def locate(self, owner: Address, then: Callable[[Place | None], None]) -> None:
        def read() -> None:
            place = self.world.place
            self.redis.append(partial(then, place if place is not None and place.process != self.name else None))

        self.redis.append(read)

    def append(self, number: int, tell: Tell) -> None:
        def run() -> None:
            self.world.mailbox.append(number)
            if (place := self.world.place) is not None and place.process != self.name:
                self.world.place = place._replace(foreign=place.foreign + 1)
            self.appending -= 1
            self.reread(RECEIVER)
            tell(SAFE)

        self.appending += 1
        self.redis.append(run)

    def back_up(self) -> None:
        if self.session is not None:
            held, self.session.held = self.session.held, {}
            for number, tell in held.items():
                self.append(number, tell)

    def close_session(self) -> None:
        self.back_up()
        self.session = None

    def deliver(self, number: int, tell: Tell) -> None:
        session = self.session
        if session is None or session.behind or self.appending or number in session.held:
            self.back_up()
            self.append(number, tell)
        else:
            session.held[number] = tell
            session.wire.append(number)

    def receive_frame(self) -> None:
        frame = decode(self.inbox.popleft())
        if (link := self.links.get(frame.process)) is None:
            return
        for index, item in link.received(frame):
            assert isinstance(item, Passed)
            tell = partial(_settle, link, link.generation, index)
            if (session := self.session) is None or session.registration != item.registration:
                self.world.seen["returned"] += 1
                tell(RETURNED)
                continue
            if item.foreign > session.foreign:
                session.foreign, session.behind = item.foreign, True
            self.deliver(int(item.data), tell)

    def publish(self, peer: str) -> None:
        if (frame := self.links[peer].take_frame()) is not None and not self.world.happens("loss"):
            self.world.processes[peer].inbox.append(encode(frame))

    def read_mailbox(self, session: Connection) -> None:
        session.wire.extend(self.world.mailbox[session.read :])
        session.read, session.behind = len(self.world.mailbox), False

    def write(self, session: Connection) -> None:
        number = session.wire.popleft()
        self.world.arrived.append(number)
        if (tell := session.held.pop(number, None)) is not None:
            tell(AT_PEER)

    def steps(self) -> list[Step]:
        steps: list[Step] = [
            partial(self.publish, peer) for peer, link in self.links.items() if link.urgent or link.owes
        ]
        steps += [self.receive_frame] * bool(self.inbox)
        steps += [lambda: self.redis.popleft()()] * bool(self.redis)
        if (session := self.session) is not None:
            place = self.world.place
            current = place is not None and place[:2] == (self.name, session.registration)
            steps += [partial(self.read_mailbox, session)] * session.behind
            steps += [partial(self.write, session)] * (current and bool(session.wire))
            steps += [self.close_session] * (not current and self.world.random.random() < 0.1)
        return steps


def _settle(link: PeerLink, generation: int, index: int, code: int) -> None:
    link.settle(generation, index, Outcome(code))


class Sender:
    """One connection of the sender. It sends, in order, all that has no outcome."""

    def __init__(self, world: "World", process: Process) -> None:
        self.world, self.process = world, process
        self.lanes: Lanes[int] = Lanes(next(world.numbers), self, process)
        self.unsent = deque(number for number in range(ENVELOPES) if number not in world.ended)
        self.told: set[int] = set()
        process.reread(RECEIVER)  # see `SenderEpochs`

    def send(self) -> None:
        number = self.unsent.popleft()
        self.lanes.take(7, RECEIVER, ENVELOPE_BYTES_MAX if self.world.happens("large") else 1, number)

    def stays(self, destination: Address) -> bool:
        return self.process.session is not None

    def route(self, item: int) -> None:
        self.process.deliver(item, lambda code: self.tell(item))

    def pack(self, item: int, place: Place) -> Passed:
        return Passed(RECEIVER, place.registration, place.foreign, 0, "", b"%d" % item)

    def ended(self, item: int, outcome: Outcome) -> None:
        self.world.seen["passed"] += 1
        self.tell(item)

    def tell(self, number: int) -> None:
        assert number not in self.told
        self.told.add(number)
        if self.world.sender is self:
            self.world.ended.add(number)


class World:
    def __init__(self, seed: int, odds: dict[str, float]) -> None:
        self.random, self.odds = random.Random(seed), odds
        self.now_s = 0.0
        self.numbers = count(1)
        self.seen: Counter[str] = Counter()
        self.mailbox: list[int] = []
        self.arrived: list[int] = []
        self.ended: set[int] = set()
        self.place: Place | None = None
        self.processes: dict[str, Process] = {}
        for _ in range(3):
            self.start()
        self.move_receiver()
        self.move_sender()

    def happens(self, fault: str) -> bool:
        return self.random.random() < self.odds.get(fault, 0.0)

    def any_process(self) -> Process:
        return self.random.choice(list(self.processes.values()))

    def start(self) -> None:
        new = Process(self, f"p{next(self.numbers)}")
        for other in self.processes.values():
            for one, peer in ((new, other), (other, new)):
                one.links[peer.name] = link = PeerLink(one.name, one.epochs, 20, lambda link: None)
                link.tick()
        self.processes[new.name] = new

    def kill(self) -> None:
        dead = self.processes.pop(self.any_process().name)
        for other in self.processes.values():
            other.links.pop(dead.name).end()
        self.start()
        if self.place is not None and self.place.process == dead.name:
            self.move_receiver()
        if self.sender.process is dead:
            self.move_sender()

    def move_receiver(self) -> None:
        process = self.any_process()
        process.close_session()
        process.session = Connection(next(self.numbers))
        self.place = Place(process.name, process.session.registration, 0)

    def move_sender(self) -> None:
        self.sender = Sender(self, self.any_process())

    def pause(self) -> None:
        process = self.any_process()
        process.paused = not process.paused

    def step(self) -> None:
        for fault in (self.kill, self.pause, self.move_receiver, self.move_sender):
            if self.happens(fault.__name__):
                fault()
        running = [process for process in self.processes.values() if not process.paused]
        steps = [step for process in running for step in process.steps()]
        if self.sender.unsent and not self.sender.process.paused and self.random.random() < 0.4:
            steps.append(self.sender.send)
        if steps and not self.happens("tick"):
            self.random.choice(steps)()
            return
        self.now_s += TICK_S
        for process in running:
            for link in process.links.values():
                link.tick()
            if self.random.random() < 0.1:
                process.back_up()

    def run(self) -> None:
        for _ in range(400):
            if len(self.ended) < ENVELOPES:
                self.step()
        self.odds = {}
        for process in self.processes.values():
            process.paused = False
        for _ in range(5000):
            if len(self.ended) == len(set(self.arrived)) == ENVELOPES:
                return
            if len(self.ended) == ENVELOPES:  # the periodic check finds the entries whose notices were lost
                self.any_process().reread(RECEIVER)
            self.step()
        pytest.fail("an envelope was lost, or has no outcome")


FAULTS = {
    "lost frames": {"loss": 0.15, "tick": 0.05},
    "pauses": {"pause": 0.03, "tick": 0.15},
    "kills": {"kill": 0.015},
    "moves": {"move_receiver": 0.04, "move_sender": 0.01, "large": 0.05},
    "all": {"loss": 0.05, "tick": 0.05, "pause": 0.01, "kill": 0.005, "move_receiver": 0.02, "move_sender": 0.01},
}


def check(faults: str, seeds: range) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        world = World(seed, FAULTS[faults])
        world.run()
        assert list(dict.fromkeys(world.arrived)) == list(range(ENVELOPES)), f"seed {seed}"
        seen += world.seen
    assert seen["passed"] > len(seeds)
    assert seen["returned" if faults == "moves" else "link_lost"]


@pytest.mark.slow
@pytest.mark.parametrize("faults", FAULTS)
def test_every_envelope_arrives_in_order(faults: str) -> None:
    check(faults, range(15))


@pytest.mark.long_simulation
@pytest.mark.parametrize("faults", FAULTS)
def test_every_envelope_arrives_in_order_for_many_seeds(faults: str) -> None:
    check(faults, range(30, 1030))


def test_moves_of_the_receiver_store_no_envelope_twice() -> None:
    """A duplicate needs an outcome that is unknown: a lost link, or a sender that connects again."""
    for seed in range(15):
        world = World(seed, {"move_receiver": 0.04, "large": 0.05})
        world.run()
        assert len(world.mailbox) == len(set(world.mailbox)), f"seed {seed}"
