"""Who pays for an envelope."""

import pytest

from relay.limits.senders import Senders, Via
from tests.support.relay import Directory, request


@pytest.mark.parametrize(
    ("one", "other", "shared"),
    [
        ("1.2.3.4", "::ffff:1.2.3.4", True),
        ("1.2.3.4", "1.2.3.5", False),
        ("2a00:1:2:3::1", "2a00:1:2:4::1", True),
        ("2a00:1:2::1", "2a00:1:3::1", False),
        ("10.0.0.1", "10.0.0.1", False),
    ],
)
def test_twins_of_one_public_block_pay_together(one, other, shared):
    """A private address may be that of a web server in front, and so everybody's."""
    senders, payers = Senders(), []
    for twin, address in ((1, one), (2, other)):
        senders.signed_in(twin, address)
        payers.append(set(senders.payers(request(twin, 9).SerializeToString()).split()))
    assert bool(payers[0] & payers[1]) == shared


def test_a_relay_pays_by_its_address_whatever_it_is_called():
    """Also for errors, which have no source."""
    senders = Senders(lookup=Directory(1, relays=("a.test",)))
    for source, name, expected in ((1, "a.test", "t1 rB"), (1, "b.test", "uB rB"), (0, "a.test", "uB rB")):
        assert senders.payers(request(source, 9).SerializeToString(), Via(name, "B")) == expected
