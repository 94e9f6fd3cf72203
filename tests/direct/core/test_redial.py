"""How often an unreachable peer is asked and dialled."""

import random
from dataclasses import replace

import pytest

from rmb_peer.direct.core.addresses import Address
from rmb_peer.direct.core.redial import Redial

OWN = Address(b"a" * 32, ("10.0.0.1:1",))
PEER = Address(b"b" * 32, ("10.0.1.1:1",))
MONTH_S = 30 * 86400
EXCHANGE_BYTES, DIAL_BYTES = 1700, 10_000
"""As counted at a router, rounded up: an exchange of addresses, and dialling one address in vain."""


def fail(redial, own, peer, seconds):
    """Return the pauses between the attempts, and the number of dials."""
    now_s, pauses, dials = 0, [], 0
    while now_s < seconds:
        dials += redial.take_turn(own, peer, now_s)
        pauses.append(redial.pause_s(own))
        now_s += pauses[-1]
    return pauses, dials


@pytest.mark.parametrize("count", [1, 3, 16])
@pytest.mark.parametrize("we_pay", [False, True])
def test_a_month_costs_a_metered_site_under_50_mb(we_pay, count):
    peer = replace(PEER, addresses=tuple(f"10.0.1.{n}:1" for n in range(count)), metered=not we_pay)
    redial = Redial(random.Random(count).random)
    pauses, dials = fail(redial, replace(OWN, metered=we_pay), Address.from_bytes(peer.to_bytes()), MONTH_S)
    assert 2 * (len(pauses) + dials) * EXCHANGE_BYTES + dials * (count + 1) * DIAL_BYTES < 50e6
    assert max(pauses) <= 600
    assert dials > 100


def test_other_sites_dial_every_half_minute():
    pauses, dials = fail(Redial(random.Random(1).random), OWN, PEER, 3600)
    assert dials == len(pauses)
    assert max(pauses) <= 30


@pytest.mark.parametrize("change", [{"key": b"c" * 32}, {"addresses": ("203.0.113.7:1",)}])
def test_a_peer_that_has_changed_is_dialled_at_once(change):
    redial, own = Redial(random.Random(1).random), replace(OWN, metered=True)
    assert [redial.take_turn(own, PEER, now_s) for now_s in (0, 1000, 1001)] == [True, True, False]
    assert redial.take_turn(own, replace(PEER, **change), 1002)
