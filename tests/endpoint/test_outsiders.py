"""The budget of twins that may call nothing, in simulated time."""

import pytest

from rmb_peer.endpoint.outsiders import BLOCK_S, BURST, MESSAGE_BYTES, PER_S, Outsiders
from rmb_peer.protocol.link.outcomes import Block
from rmb_peer.protocol.shares import share_of


class Bench:
    def __init__(self):
        self.now_s, self.blocks = 1000.0, []
        self.outsiders = Outsiders(
            self.blocks.append, lambda: self.now_s, includes=lambda twin: twin != 1, share=share_of
        )

    def admitted(self, twin, count, size_bytes=100):
        return sum(self.outsiders.charge(twin, size_bytes) for _ in range(count))


@pytest.fixture
def bench():
    return Bench()


def test_each_twin_has_a_burst_and_then_a_rate(bench):
    assert (bench.admitted(7, BURST), bench.blocks) == (BURST, [])
    assert (bench.admitted(7, 500), bench.blocks) == (0, [Block(7, BLOCK_S, responses=True)])
    assert bench.admitted(8, 1) == 1
    bench.now_s += 2
    assert (bench.admitted(7, BURST), len(bench.blocks)) == (2 * PER_S, 2)


def test_bytes_count_too(bench):
    assert bench.admitted(7, BURST, 99 * MESSAGE_BYTES) == BURST // 100


def test_a_call_spares_its_responses_until_it_expires_but_restores_no_budget(bench):
    bench.admitted(7, BURST + 1)
    bench.outsiders.await_from(7, 30)
    assert bench.admitted(7, 1) == 0
    bench.outsiders.await_from(7, 30)
    assert bench.blocks[1:] == [Block(7, 0), Block(7, BLOCK_S, responses=False)]
    assert not bench.outsiders.is_unwanted(7)
    bench.now_s += 30
    assert bench.outsiders.is_unwanted(7)


def test_a_call_counts_although_the_twin_is_denied_only_later(bench):
    bench.outsiders.await_from(1, 30)
    bench.outsiders.includes = lambda twin: True
    bench.admitted(1, BURST + 1)
    assert bench.blocks == [Block(1, BLOCK_S, responses=False)]


def test_relays_and_allowed_twins_are_no_outsiders(bench):
    assert [twin in bench.outsiders for twin in (0, 1, 2)] == [False, False, True]


def test_a_block_ends_once_the_rules_allow_its_twin(bench):
    bench.admitted(7, BURST + 1)
    bench.outsiders.review()
    assert len(bench.blocks) == 1
    bench.outsiders.includes = lambda twin: False
    bench.outsiders.review()
    bench.outsiders.review()
    assert bench.blocks[1:] == [Block(7, 0)]
