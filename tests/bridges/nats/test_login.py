"""Every way in which NATS users log in, on real servers; and what cannot be used is refused without its secret."""

import asyncio
from contextlib import closing

import nkeys
import pytest

from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.login import BadLogin, NatsLogin, public
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.certificates import authority_pem, issue
from tests.support.nats import connected, nats_server
from tests.support.nats_login import make_operator
from tests.support.ports import CLOSED
from tests.support.waiting import PATIENCE_S, until

PAIR = nkeys.from_seed(nkeys.encode_seed(bytes(32), nkeys.PREFIX_BYTE_USER))


@pytest.mark.parametrize(
    ("settings", "login"),
    [
        ("authorization { user: me, password: 'p a#ss' }", {"user": "me", "password": "p a#ss"}),
        ("authorization { token: secret }", {"token": "secret"}),
        (f"authorization {{ users: [{{ nkey: {PAIR.public_key.decode()} }}] }}", {"nkey": PAIR.seed.decode() + "\n"}),
    ],
)
async def test_logins(tmp_path, settings, login):
    async with nats_server(tmp_path, settings) as server:
        async with connected(NatsLogin((server.url,), **login)) as connection:
            assert "streams" in await connection.api("INFO")
        refused = NatsConnection(NatsLogin((server.url,)))
        running = asyncio.create_task(refused.run())
        await until(lambda: "uthorization" in refused.last_error)
        await end_tasks([running])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
async def test_a_credentials_file(tmp_path, encoding):
    """As `nsc` writes it, and as Windows saves that."""
    operator = make_operator()
    line_end = "\n" if encoding == "utf-8" else "\r\n"
    (tmp_path / "me.creds").write_bytes(operator.credentials.replace("\n", line_end).encode(encoding))
    async with (
        nats_server(tmp_path / "nats", operator.server_settings) as server,
        connected(NatsLogin((server.url,), credentials=tmp_path / "me.creds")) as connection,
    ):
        assert connection.last_error == ""


async def test_own_authority_and_client_certificate(tmp_path):
    certificate, key = issue(1).write(tmp_path, "server")
    (tmp_path / "ca.pem").write_bytes(authority_pem())
    settings = f"tls {{ cert_file: '{certificate}', key_file: '{key}', ca_file: '{tmp_path}/ca.pem', verify: true }}"
    async with nats_server(tmp_path / "nats", settings) as server:
        login = NatsLogin(
            (server.url.replace("nats:", "tls:"),), ca=tmp_path / "ca.pem", certificate=certificate, key=key
        )
        async with connected(login) as connection:
            assert connection.up.is_set()


async def test_a_tls_url_never_logs_in_without_tls(tmp_path):
    """The server would accept the password in plaintext; nats-py 2.16 would send it."""
    async with nats_server(tmp_path, "authorization { user: me, password: secret }") as server:
        connection = NatsConnection(NatsLogin((server.url.replace("nats:", "tls:"),), user="me", password="secret"))
        running = asyncio.create_task(connection.run())
        await until(lambda: connection.last_error != "not connected yet")
        is_up, error = connection.up.is_set(), connection.last_error
        await end_tasks([running])
    assert not is_up
    assert "secure connection" in error


async def test_a_cancelled_attempt_closes_its_socket():
    accepted = asyncio.Queue()
    async with await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1", 0) as server:
        connection = NatsConnection(NatsLogin((f"127.0.0.1:{server.sockets[0].getsockname()[1]}",)))
        running = asyncio.create_task(connection.run())
        reader, writer = await accepted.get()
        with closing(writer):
            writer.write(b'INFO {"max_payload": 1000}\r\n')
            assert (await reader.readline()).startswith(b"CONNECT")
            await end_tasks([running])
            await asyncio.wait_for(reader.read(), PATIENCE_S)


async def test_another_server_when_one_is_away(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((f"127.0.0.1:{CLOSED}", server.url))) as connection:
        assert connection.up.is_set()


@pytest.mark.parametrize(
    ("login", "words"),
    [
        (NatsLogin(user="a", password="b", token="c"), "one way to log in to NATS, not user and password and token"),
        (NatsLogin(user="a"), "needs user and password"),
        (NatsLogin(("http://a:1",)), "'http://a:1' is not a NATS server"),
        (NatsLogin(("nats://me:pa@host:port",)), "'nats://host:port' is not a NATS server"),
        (NatsLogin(()), "at least one"),
    ],
)
def test_what_cannot_be_used(login, words):
    with pytest.raises(BadLogin, match=words):
        login.check()


@pytest.mark.parametrize(
    ("content", "words"),
    [(None, "there is no credentials file"), (b"hidden", "has no block"), (b"\xff", "is not text")],
)
def test_credentials_that_are_none(tmp_path, content, words):
    """The library would read for ever in a file that holds none."""
    if content is not None:
        (tmp_path / "me.creds").write_bytes(content)
    with pytest.raises(BadLogin, match=words) as caught:
        NatsLogin(credentials=tmp_path / "me.creds").options()
    assert "hidden" not in str(caught.value)


def test_secrets_are_not_shown():
    assert "hidden" not in repr(NatsLogin(user="a", password="hidden", token="hidden", nkey="hidden"))
    assert public("nats://me:hidden@host:1") == "nats://host:1"
