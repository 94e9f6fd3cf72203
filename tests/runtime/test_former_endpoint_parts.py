"""The released constructors of the parts of an endpoint, its registry client and its lease still work."""

from pkgutil import resolve_name

import pytest

from rmb_peer.protocol.envelope import Envelope
from rmb_peer.registry.pins import until_restart
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.library import open_redis
from tests.endpoint.sealing.test_prekey_store import WHO
from tests.support.endpoints import lone_gate

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.mark.parametrize("gate", [(), (lone_gate(),)])
def test_the_rules_of_format_1(gate):
    rules = resolve_name("rmb_peer.endpoint.format_1:Format1Policy")(WHO, WHO.new_keyring(), *gate)
    request = Envelope(uid="a")
    request.source.twin = 7
    assert rules.may_reject(request, verified=True)


async def test_hosts():
    hosts = resolve_name("rmb_peer.registry.hosts:Hosts")("http://127.0.0.1:1", None, 1, 1)
    assert (hosts.audience, await hosts.is_outdated({})) == ("127.0.0.1:1", False)
    await hosts.close()


def test_pins():
    pins = resolve_name("rmb_peer.registry.pins:Pins")(5)
    assert (pins.version(7), pins.advice) == (0, until_restart)


async def test_a_lease(store_of_worker):
    address = StoreAddress.of(open_redis(store_of_worker))
    lease = resolve_name("rmb_peer.store.fenced_lease:FencedLease")(address, "former", "former-", details={"a": 1})
    lease.report = lambda: {"b": 2}
    try:
        assert await lease.take()
        assert [(one.details["a"], one.details["b"]) for one in lease.members] == [(1, 2)]
        await lease.release()
    finally:
        await lease.close()
