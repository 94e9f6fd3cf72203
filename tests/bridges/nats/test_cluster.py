"""Which nodes of a real cluster a bridge connects to, and how it writes to a full replicated queue."""

import asyncio
import logging
import signal
import subprocess
from contextlib import ExitStack

import pytest

from rmb_peer.bridges.nats import connection as connection_module
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsUnavailable
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.target import NotStored, Target
from rmb_peer.embedded.nats import _binary
from rmb_peer.transport.nats_client import Client
from tests.bridges.nats.test_prefixes import login_of
from tests.bridges.nats.test_target import signed, store
from tests.support.certificates import authority_pem, issue
from tests.support.nats import connected, make_stream, nats_server
from tests.support.ports import CLOSED, server_port
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Start a node, and return its process and port. The first node is the seed of the others."""
    monkeypatch.setattr(connection_module, "RETRY_S_MAX", 0.25)
    routes = []

    def node(settings=""):
        port = server_port()
        routes.append(f"127.0.0.1:{server_port()}")
        (path := tmp_path / f"{port}.conf").write_text(
            f"listen: 127.0.0.1:{port}\nlame_duck_grace_period: '100ms'\n{settings}\n"
            f"cluster {{ name: c, listen: {routes[-1]}, routes: ['nats://{routes[0]}'] }}"
        )
        process = stack.enter_context(subprocess.Popen([_binary(), "-c", path], stderr=subprocess.DEVNULL))
        stack.callback(process.kill)
        return process, port

    with ExitStack() as stack:
        yield node


def tls(folder, more=""):
    certificate, key = issue(1).write(folder, "server")
    (folder / "ca.pem").write_bytes(authority_pem())
    return f"tls {{ cert_file: '{certificate}', key_file: '{key}', timeout: 60\n{more} }}"


@pytest.mark.parametrize("scheme", ["nats", "tls"])
async def test_announced_nodes_take_over_with_the_same_login_and_tls_name(start, tmp_path, caplog, scheme):
    caplog.set_level(logging.INFO)
    is_tls = scheme == "tls"
    settings = "authorization { user: me, password: p, timeout: 60 }\n" + (tls(tmp_path) if is_tls else "")
    process, port = start(settings)
    login = NatsLogin((f"{scheme}://me:p@localhost:{port}",), ca=tmp_path / "ca.pem" if is_tls else None)
    async with connected(login) as connection:
        nodes = {port: process} | {port: process for process, port in (start(settings), start(settings))}
        for ending in (signal.SIGUSR2, signal.SIGKILL):
            client = await connection.client()
            process = nodes.pop(client.connected_url.port)
            await until(lambda client=client: nodes.keys() <= {url.port for url in client.discovered_servers})
            process.send_signal(ending)
            await until(lambda client=client: connection._client not in (None, client))
        client = await connection.client()
        assert (client.connected_url.scheme, client.connected_url.port) == (scheme, *nodes)
        assert client.options.get("tls_hostname") == ("localhost" if is_tls else None)
        assert "lame duck" in caplog.text


@pytest.mark.parametrize("reason", ["another cluster", "a changed address"])
async def test_an_announced_address_is_not_used(start, tmp_path, monkeypatch, reason):
    """Behind a tunnel or NAT, an announced address can belong to an unrelated server."""
    attempts = []
    monkeypatch.setattr(connection_module, "Client", lambda: attempts.append(1) or Client())
    process, port = start()
    async with nats_server(tmp_path / "other") as other, connected(NatsLogin((f"127.0.0.1:{port}",))) as connection:
        start(f"client_advertise: '127.0.0.1:{other.port}'" if reason == "another cluster" else "")
        client = await connection.client()
        await until(lambda: client.discovered_servers)
        attempts.clear()
        if reason == "another cluster":
            process.kill()
        else:
            connection.use_login(NatsLogin((f"127.0.0.1:{CLOSED}",)))
        await until(lambda: len(attempts) > 3)
        assert not connection.up.is_set()


async def test_a_server_that_expects_the_tls_handshake_first(start, tmp_path, monkeypatch):
    _, port = start(tls(tmp_path, "handshake_first: true"))
    values = {"server": f"tls://127.0.0.1:{port}", "ca-file": str(tmp_path / "ca.pem")}
    async with connected(login_of(**values, **{"handshake-first": True})) as connection:
        await connection.calling(lambda client: client.flush())
        monkeypatch.setattr(connection_module, "CONNECT_S_MAX", 0.2)
        connection.use_login(login_of(**values))
        await until(lambda: "set `handshake-first`" in connection.last_error)


async def test_a_replicated_queue_is_sent_no_job_that_it_would_reject(start, tmp_path):
    """NATS 2.10 would take each retry of that job for a duplicate."""
    ports = [start(f"server_name: {name}\njetstream {{ store_dir: '{tmp_path / name}' }}")[1] for name in "abc"]
    limits = {
        "messages": {"max_msgs": 2},
        "bytes": {"max_bytes": 12_000},
        "messages per subject": {"max_msgs_per_subject": 2, "discard_new_per_subject": True},
    }

    async def is_created(name, limit):
        try:
            async with asyncio.timeout(2):  # a cluster without a leader does not respond
                await make_stream(connection, name, name, retention="workqueue", discard="new", num_replicas=3, **limit)
                return (await connection.api(f"STREAM.INFO.{name}"))["cluster"].get("leader")
        except (JetStreamRefused, NatsUnavailable, TimeoutError):
            return False

    async with connected(NatsLogin((f"127.0.0.1:{ports[0]}",))) as connection:
        client = await connection.client()
        for unit, limit in limits.items():
            name = next(iter(limit))
            await until(lambda name=name, limit=limit: is_created(name, limit))
            heard = []
            await client.take(name, heard.append)
            jobs = [signed(number, name, bytes(4000)) for number in (1, 2, 3)]
            with pytest.raises(NotStored, match=f"message 3 on {name}: maximum {unit} exceeded"):
                await store(Target(connection), jobs)
            await client.flush()
            assert len(heard) == 2
            await connection.api(f"STREAM.PURGE.{name}")
            assert await store(Target(connection), jobs[2:]) == [(3, (name, 3))]
