"""One site cannot take all of the proxy's slots."""

from contextlib import ExitStack, suppress

import pytest

from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.http.proxy.slots import Slots


def fill(slots, stack, site):
    """Take slots until none is left for the site, and return their number."""
    count = 0
    with suppress(ProxyError):
        while True:
            stack.enter_context(slots.taken(site))
            count += 1
    return count


@pytest.mark.parametrize(("requests_max", "reserve"), [(1, 0), (8, 1), (256, 32), (990, 10)])
def test_a_site_gets_the_whole_limit_and_leaves_the_reserve(requests_max, reserve):
    slots = Slots(requests_max)
    for _ in range(2):
        with ExitStack() as stack:
            assert [fill(slots, stack, site) for site in ("porto", "lisbon", 7)] == [requests_max, reserve, 0]


def test_the_reserve_takes_nothing_from_the_limit():
    slots = Slots(16)
    with ExitStack() as porto, ExitStack() as lisbon:
        assert (fill(slots, porto, "porto"), fill(slots, lisbon, "lisbon")) == (16, 2)
        porto.close()
        assert fill(slots, porto, "porto") == 16
