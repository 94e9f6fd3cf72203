"""Several nodes, and the messages that are on their way between them."""

from rmb_peer.px.core import events as ev
from rmb_peer.px.core.entries import Submission
from rmb_peer.px.core.messages import Message, TakeOver
from tests.simulation.px.node import Node
from tests.simulation.px.referee import Referee


class Cluster:
    """Nothing moves by itself: whoever holds the cluster decides what happens next."""

    def __init__(self, names: str) -> None:
        self.referee = Referee()
        self.flying: list[tuple[str, str, Message]] = []
        self.nodes = [Node(name, frozenset(names), self.referee, self.carry) for name in names]
        self.link()

    def __getitem__(self, name: str) -> Node:
        return next(node for node in self.nodes if node.name == name)

    def link(self) -> None:
        """Everybody can reach everybody."""
        for node in self.nodes:
            for other in self.nodes:
                if other is not node:
                    node.handle(ev.Linked(other.id))

    def unlink(self, old: str) -> None:
        """Nobody reaches a member any more."""
        for node in self.nodes:
            node.handle(ev.Unlinked(old))

    def carry(self, sender: str, receiver: str, message: Message) -> None:
        self.flying.append((sender, receiver, message))

    def hand_over(self, sender: str, receiver: str, message: Message) -> None:
        """A message arrives, if its receiver still exists."""
        for node in self.nodes:
            if node.id == receiver:
                node.handle(ev.Received(sender, message))

    def settle(self) -> None:
        """Every message arrives, every disk writes, until nothing moves."""
        while self.flying or any(node.unsynced() for node in self.nodes):
            flying, self.flying[:] = self.flying[:], []
            for sent in flying:
                self.hand_over(*sent)
            for node in self.nodes:
                node.sync(node.unsynced())

    def beat(self, rounds: int = 1) -> None:
        """Every clock goes on, in peace."""
        for _ in range(rounds):
            for node in self.nodes:
                node.expire()
            self.settle()

    def found(self) -> None:
        """Until everybody knows who votes."""
        while min(node.member.replica.acceptor.mark for node in self.nodes) == 0:
            self.beat()

    # --- for transcripts ----------------------------------------------------------------------------------------------

    def stand(self, name: str) -> None:
        """A member begins a first phase."""
        self[name].handle(ev.Received(self[name].id, TakeOver()))

    def submit(self, name: str, data: str) -> None:
        """A client that writes once hands in a message at a member."""
        client = data.encode()
        self.referee.submitted[client, 1] = client
        self[name].handle(ev.Submitted((Submission(client, 1, (client,), self[name].id),)))

    def change(self, name: str, voters: str) -> None:
        """An operator asks a member for these voters."""
        self[name].handle(ev.Change(tuple(self[voter].id for voter in voters)))

    def sync(self, *names: str) -> None:
        for name in names:
            self[name].sync(self[name].unsynced())

    def pass_on(self, way: str, kind: type, *, copies: bool = False) -> None:
        """Messages of a kind arrive that are on their way "ab", from a to b; `copies` stay on their way."""
        sender, receiver = (self[name].id for name in way)
        for sent in [sent for sent in self.flying if sent[:2] == (sender, receiver) and type(sent[2]) is kind]:
            if not copies:
                self.flying.remove(sent)
            self.hand_over(*sent)
