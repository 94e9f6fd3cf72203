"""Which user a connection gets. The sessions run in this process, where their checks can be measured and weakened."""

import asyncio
import selectors
import socket
from urllib.parse import unquote

import pytest
from hiredis import pack_command

from rmb_peer.apps.passwords import Account, digest_of
from rmb_peer.apps.session import LOGIN_COMMANDS_MAX, Session, Sessions
from rmb_peer.embedded.valkey_socket import url_in
from tests.support.services import valkey

pytestmark = pytest.mark.slow


@pytest.fixture
async def sessions(tmp_path):
    async with valkey(tmp_path, port=0) as (server, _):
        with selectors.DefaultSelector() as selector:
            made = Sessions(selector, unquote(url_in(server.folder).removeprefix("unix://")))
            made.accounts = [Account("shop", digest_of(b"right"), "here", "on >right +acl|whoami")]
            made.admitted_max = 1
            yield made


def converse(sessions, commands, address):
    ours, theirs = socket.socketpair()
    with ours:
        Session(sessions, address, theirs)
        ours.sendall(b"".join(pack_command(tuple(line.split())) for line in (*commands, "ACL WHOAMI", "QUIT")))
        while sessions.strangers or sessions.admitted:
            ready = sessions.selector.select(30)
            assert ready
            for key, events in ready:
                key.data(events)
            if sessions.strangers:  # otherwise QUIT ends it, after all replies
                ours.shutdown(socket.SHUT_WR)
        return ours.recv(65536)


async def user_after(sessions, *commands, address="here"):
    lines = (await asyncio.to_thread(converse, sessions, commands, address)).splitlines()
    return next((line for line in lines if line in (b"shop", b"default")), None)


async def test_only_the_right_password_at_its_address_logs_in(sessions):
    for greeting in ("AUTH shop right", "AUTH right", "AUTH default right", "HELLO 3 AUTH default right"):
        assert await user_after(sessions, greeting) == b"shop"
    for greeting in ("AUTH shop wrong", "AUTH till right", "AUTH default wrong", "HELLO 3", "RESET"):
        assert await user_after(sessions, greeting) is None
    assert await user_after(sessions, "AUTH right", address="there") is None
    assert await user_after(sessions, *["AUTH wrong"] * LOGIN_COMMANDS_MAX, "AUTH right") is None
    assert not sessions.refused


async def test_the_user_cannot_be_changed(sessions):
    for attempt in ("RESET", "AUTH default right", "AUTH default x", "HELLO 3 AUTH default right", "HELLO 3 x"):
        assert await user_after(sessions, "AUTH right", attempt) == b"shop"


async def test_no_command_passes_unless_redis_has_confirmed_the_user(sessions):
    sessions.accounts = [sessions.accounts[0]._replace(rules="off")]
    assert await user_after(sessions, "AUTH right") is None
    assert "WRONGPASS" in sessions.refused["here"]
