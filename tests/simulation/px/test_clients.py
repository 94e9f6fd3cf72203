"""What clients see while leaders are killed and links fail, judged from outside."""

import pytest

from tests.px.history import Operation, is_linearizable
from tests.simulation.px.timed import Timed
from tests.support.seeds import mostly_slow


class Clients:
    """Notes when each question was asked and answered, in place of the cluster's referee."""

    def __init__(self, cluster: Timed) -> None:
        self.cluster = cluster
        self.open: dict[object, tuple[float, bool]] = {}
        self.done: list[Operation] = []
        referee = cluster.referee
        agreed, read, asked = referee.agreed, referee.read, referee.asked
        referee.agreed = lambda node, answer: (
            agreed(node, answer),
            self.answered(answer.submission.client, *answer.numbers),
        )
        referee.asked = lambda node, query: (asked(node, query), self.begin((node.name, query), reads=True))
        referee.read = lambda node, answer: (
            read(node, answer),
            self.answered((node.name, answer.query), answer.number),
        )

    def begin(self, key: object, reads: bool = False) -> None:
        self.open[key] = (self.cluster.now_s, reads)

    def answered(self, key: object, number: int) -> None:
        if key in self.open:
            begin, reads = self.open.pop(key)
            self.done.append(Operation(begin, self.cluster.now_s, number, reads))

    def history(self) -> list[Operation]:
        return self.done + [Operation(begin, reads=reads) for begin, reads in self.open.values()]


@pytest.mark.parametrize("seed", mostly_slow(range(8), 2))
def test_clients_see_one_list(seed: int) -> None:
    """Appends and reads at all members, for five seconds of trouble."""
    cluster = Timed("abc", seed)
    clients, r = Clients(cluster), cluster.random
    cluster.run(1)
    for number in range(250):
        if r.random() < 0.05:
            for name in "abc":
                cluster.revive(name)
            if r.random() < 0.7:
                cluster.kill(r.choice("abc"))
            cluster.cut = {(a, b) for a in "abc" for b in "abc" if r.random() < 0.15}
        name = r.choice([name for name in "abc" if name not in cluster.down])
        if r.random() < 0.6:
            clients.begin(f"{number}".encode())
            cluster.submit(name, f"{number}")
        else:
            cluster[name].read()
        cluster.run(r.uniform(0, 0.04))
    assert sum(operation.reads for operation in clients.done) > 30
    assert len(clients.done) > 60
    assert is_linearizable(clients.history())
