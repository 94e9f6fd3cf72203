"""When a silent TCP connection counts as broken, with a model of the kernel's retransmissions."""

import math
import random

import pytest

from rmb_peer.transport.address_change import LOOK_S
from rmb_peer.transport.stall import StallDetector, Verdict
from rmb_peer.transport.tcp import TcpState


def broken_after_s(round_trip_s: float, *, outage_s: float, forgotten: bool, transfer: bool) -> float | None:
    """Return when the detector gives up a connection whose packet of time 0 is lost; `None` if it never does.

    No packet crosses for `outage_s`. If a NAT has `forgotten` the connection, only new connections work afterwards.
    """
    retries_at_s = [(round_trip_s + 0.2) * (2**number - 1) for number in range(1, 12)]
    acknowledged_s = math.inf if forgotten else next(at for at in retries_at_s if at >= outage_s) + round_trip_s
    detector, now_s = StallDetector(), 0.0
    while now_s < min(acknowledged_s + 10, 600):
        if now_s < acknowledged_s:
            state = TcpState(sum(at <= now_s for at in retries_at_s), now_s, round_trip_s, 10**6 if transfer else 500)
        else:
            state = TcpState(0, now_s - acknowledged_s, round_trip_s, 2 * 10**6)
        verdict = detector.look(now_s, state)
        if verdict is Verdict.BROKEN:
            return now_s
        if verdict is Verdict.TEST and now_s >= outage_s:
            detector.reached(now_s, now_s + round_trip_s)
            now_s += round_trip_s
        now_s += LOOK_S
    return None


@pytest.mark.parametrize("transfer", [False, True])
@pytest.mark.parametrize(("round_trip_s", "within_s"), [(0.08, 3.0), (0.3, 5.0), (0.6, 8.0)])
def test_a_connection_that_a_nat_forgot_is_replaced(round_trip_s: float, within_s: float, transfer: bool) -> None:
    after_s = broken_after_s(round_trip_s, outage_s=0, forgotten=True, transfer=transfer)
    assert after_s is not None
    assert after_s <= within_s


def test_a_transfer_survives_any_outage() -> None:
    rng = random.Random(1)
    for _ in range(300):
        case = rng.uniform(0.001, 3), rng.uniform(0, 40)
        assert broken_after_s(case[0], outage_s=case[1], forgotten=False, transfer=True) is None, case


def test_without_a_transfer_a_distant_retransmission_is_not_awaited() -> None:
    after_s = broken_after_s(0.08, outage_s=20, forgotten=True, transfer=False)
    assert after_s is not None
    assert 20 < after_s < 21.5


@pytest.mark.parametrize("state", [TcpState(0, 300.0, 0.1, 0), TcpState(5, 0.1, 0.1, 0)], ids=["idle", "receiving"])
def test_an_idle_or_receiving_connection_is_not_suspect(state: TcpState) -> None:
    assert StallDetector().look(1000.0, state) is Verdict.WAIT


@pytest.mark.slow
def test_a_transfer_that_stops_is_probed_early_until_the_peer_responds() -> None:
    detector, quiet = StallDetector(), TcpState(0, 0.0, 0.1, 10**6)
    detector.look(0.0, quiet._replace(moved_bytes=500))
    assert not detector.transfer_paused(0.0, quiet)
    detector.look(1.0, quiet)
    assert detector.transfer_paused(2.0, quiet)
    assert detector.transfer_paused(9.0, quiet._replace(retries=1))
    assert not detector.transfer_paused(9.0, quiet)
