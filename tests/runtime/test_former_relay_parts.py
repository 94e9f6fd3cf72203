"""The released constructors of the relay's parts still take their arguments."""

import socket
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest

from relay.delivery.sessions import Sessions
from relay.monitoring.metrics import Metrics
from relay.processes.control import WorkerInfo
from relay.settings.config import RelayConfig
from rmb_peer.protocol.address import Address
from rmb_peer.runtime.configuration.reloads import ReloadResult
from tests.support.memory_mailboxes import MemoryMailboxes

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.mark.parametrize("module", ["relay.readiness", "relay.monitoring.readiness"])
def test_readiness(module):
    readiness = resolve_name(f"{module}:Readiness")(pytest.fail, lambda: 0.0)
    assert readiness.latest()[0] == 200
    readiness.is_retired = lambda: True
    assert readiness.latest()[0] == 503


@pytest.mark.parametrize("module", ["relay.control", "relay.processes.control"])
async def test_control(module):
    ours, theirs = socket.socketpair()
    with ours:
        control = await resolve_name(f"{module}:Control").open(WorkerInfo(0, 80, theirs.detach()), bytes, pytest.fail)
        control.close()
    assert control.reload() == ReloadResult()


@pytest.mark.parametrize("module", ["relay.delivery", "relay.delivery.delivery"])
async def test_delivery(module):
    delivery = resolve_name(f"{module}:Delivery")(MemoryMailboxes(), Sessions(1), Metrics())
    absent = []
    delivery.on_absent = absent.append
    await delivery.deliver(Address(7), b"data", 60)
    assert absent == [Address(7)]


async def test_connection():
    spoken = []
    connection = resolve_name("relay.connections.connection:Connection")(
        None, None, spoken.append, rhythm=RelayConfig().rhythm, metrics=Metrics()
    )
    assert spoken == [connection]


def test_server():
    server = resolve_name("relay.http.server:Server")(
        SimpleNamespace(metrics=Metrics(), border=None),
        Sessions(1),
        MemoryMailboxes(),
        None,
        rhythm=RelayConfig().rhythm,
        message_bytes_max=1000,
        direct_s_max=1.0,
        well_known={},
        admits=None,
        session_log=None,
        membership=SimpleNamespace(rule=None),
        body_s=1.0,
    )
    assert server.guests() == set()
