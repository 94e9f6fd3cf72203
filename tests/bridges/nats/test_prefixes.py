"""JetStream behind a leaf node or in another account, and logins that change while the bridge runs."""

import asyncio
from dataclasses import replace

import pytest

from rmb_peer.bridges.configuration.fields import Fields
from rmb_peer.bridges.configuration.nats_settings import read_login
from rmb_peer.bridges.nats.connection import NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.login import BadLogin, NatsLogin
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.bridges.nats.test_cursor import read_all
from tests.bridges.nats.test_limits import opened
from tests.support.nats import connected, make_stream, nats_server
from tests.support.nats_login import make_operator
from tests.support.waiting import until


def login_of(**values):
    table = Fields(values)
    return read_login(table, table, servers="server", user="user", file="credentials-file")


async def test_an_api_imported_from_another_account(tmp_path):
    settings = """accounts {
      OWNER { jetstream: enabled, users: [{user: owner, password: p}],
              exports: [{service: "$JS.API.>", response_type: stream}] }
      BRIDGE { users: [{user: bridge, password: p}],
               imports: [{service: {account: OWNER, subject: "$JS.API.>"}, to: "owner.API.>"}] }
    }"""
    async with nats_server(tmp_path, settings) as server, connected(NatsLogin((server.url,), "owner", "p")) as owner:
        await make_stream(owner, "S", "s")
        for size in (1, 900_000, 900_000):
            await owner.request("s", bytes(size))
        login = login_of(**{"server": server.url, "user": "bridge", "password": "p", "api-prefix": "owner.API."})
        async with connected(login) as connection:
            found = await read_all(await opened(connection, "S"))
            assert [(one.subject, len(one.payload)) for one in found] == [("s", 1), ("s", 900_000), ("s", 900_000)]


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"domain": "a", "api_prefix": "b"}, "not both"),
        ({"domain": "a.b"}, "without dots"),
        ({"api_prefix": "a.>"}, "`api-prefix` must be"),
        ({"inbox_prefix": "a b"}, "`inbox-prefix` must be"),
    ],
)
def test_invalid_prefixes(values, words):
    with pytest.raises(BadLogin, match=words):
        NatsLogin(**values).check()


async def test_a_changed_login_is_used_and_an_unchanged_one_keeps_the_connection(tmp_path):
    async with nats_server(tmp_path, "authorization { user: me, password: right }") as server:
        login = NatsLogin((server.url,), "me", "right")
        async with connected(login) as connection:
            client = await connection.client()
            connection.use_login(replace(login))
            assert connection.is_current(client)
            connection.use_login(replace(login, password="wrong"))
            await until(lambda: "uthorization" in connection.last_error)
            with pytest.raises(NatsUnavailable):
                await connection.api("INFO")
            connection.use_login(login)
            await until(connection.up.is_set)
            assert connection.last_error == ""


async def test_a_credentials_file_is_read_again(tmp_path):
    operator, path = make_operator(), tmp_path / "me.creds"
    async with nats_server(tmp_path / "nats", operator.server_settings) as server:
        login = NatsLogin((server.url,), credentials=path)
        connection = NatsConnection(login)
        running = asyncio.create_task(connection.run())
        try:
            await until(lambda: "no credentials file" in connection.last_error)
            path.write_text(operator.credentials)
            await until(connection.up.is_set)
            client = await connection.client()
            path.write_text(operator.credentials + "\n")
            connection.use_login(login)
            assert not connection.is_current(client)
            await until(lambda: client.is_closed and connection.up.is_set())
        finally:
            await end_tasks([running])
