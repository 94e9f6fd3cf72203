"""A relay that strangers use as they like still has room for everybody else."""

import asyncio
import time
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest
from websockets.exceptions import InvalidStatus

from relay.federation.settings import FederationSettings
from relay.federation.signature import sign_post
from relay.http import server
from relay.limits.client_address import LOOPBACK
from relay.limits.settings import LimitSettings
from relay.mailboxes.retention import Retention
from rmb_peer import __version__
from rmb_peer.protocol.link.outcomes import IS_SAFE
from tests.support.calling_relay import calling_relay
from tests.support.relay import DOMAIN, Directory, receive_error, relay, request, send
from tests.support.waiting import PATIENCE_S, until

STRANGER, FRIEND, AWAY = 1, 2, 3


async def test_a_stranger_cannot_shut_a_mailbox(tmp_path: Path) -> None:
    """He has a quarter of it, and is told so; a friend's message still finds room, in any order of coming."""
    async with (
        relay(tmp_path, Directory(STRANGER, FRIEND, AWAY), retention=Retention(count=100)) as bed,
        bed.client(STRANGER, max_queue=None) as stranger,
        bed.client(FRIEND) as friend,
    ):
        for number in range(100):
            await send(stranger, request(STRANGER, AWAY, f"noise-{number}"))
        error = await receive_error(stranger)
        assert "one sender may have 25 % of a mailbox; try again in 5 s" in error
        await send(friend, request(FRIEND, AWAY, "hello"))
        await until(lambda: bed.app.metrics.refusals["mailbox_full"] == 75)
        async with asyncio.timeout(PATIENCE_S):
            while len(waiting := await bed.waiting(str(AWAY))) < 26:
                await asyncio.sleep(0.01)  # polls the store
        assert any(b"hello" in data for data in waiting)
        assert len(waiting) == 26


async def test_a_connected_session_gets_it_all(tmp_path: Path) -> None:
    """Shares are for those who are away: a gateway that reads may be sent a burst by one sender."""
    async with (
        relay(tmp_path, Directory(1, 2), retention=Retention(count=100)) as bed,
        bed.client(1) as sender,
        bed.client(2, max_queue=None) as reader,
    ):
        for number in range(60):
            await send(sender, request(1, 2, f"{number}"))
        await until(lambda: bed.app.metrics.message_rx >= 60)
        assert not bed.app.metrics.refusals
        assert reader.latency == 0


async def test_sign_ins_of_one_address_that_wait_for_the_registry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tokens of made-up twins hold up only whoever sends them."""
    monkeypatch.setattr(server, "SIGN_INS_MAX", 1)
    directory = Directory(1, 2)
    directory.gates[99] = asyncio.Event()
    limits = LimitSettings(trusted_proxies=LOOPBACK)
    stranger, friend = ({"X-Forwarded-For": address} for address in ("8.8.8.8", "8.8.4.4"))
    async with relay(tmp_path, directory, limits=limits) as bed:
        waiting = asyncio.ensure_future(bed.client(99, additional_headers=stranger).__aenter__())
        await until(lambda: directory.asked.get(99) == 1)
        with pytest.raises(InvalidStatus) as refused:
            await bed.client(1, additional_headers=stranger)
        assert refused.value.response.status_code == 429
        async with bed.client(2, additional_headers=friend):
            directory.gates[99].set()
        with pytest.raises(InvalidStatus):
            await waiting
        async with bed.client(1, additional_headers=stranger):
            pass


@pytest.mark.slow
async def test_a_closed_relay_keeps_nothing_for_strangers(tmp_path: Path) -> None:
    """Who may not sign in would never fetch it. `--admission-scope sign-in` keeps it nevertheless."""
    limits = LimitSettings(admission="list", admit=frozenset({1, 2}))
    async with relay(tmp_path / "closed", Directory(1, 2, 3), limits=limits) as bed, bed.client(1) as member:
        await send(member, request(1, 3, "stranger"))
        assert await receive_error(member) == "twin 3 is not admitted to this relay"
        await send(member, request(1, 2, "member"))
        await until(lambda: bed.app.metrics.message_rx == 2)  # the error and the message
        assert (await bed.waiting("3"), len(await bed.waiting("2"))) == ([], 1)
    half = replace(limits, admission_scope="sign-in")
    async with relay(tmp_path / "half", Directory(1, 3), limits=half) as bed, bed.client(1) as member:
        await send(member, request(1, 3))
        await until(lambda: bed.app.metrics.message_rx == 1)
        assert len(await bed.waiting("3")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("way", ["post", "link"])
async def test_another_relay_speaks_for_its_own_twins_only(tmp_path: Path, way: str) -> None:
    """Sources that do not name it have one share together, and it does not use up theirs. With its own it has two."""
    directory, at_home = Directory(FRIEND, AWAY), FederationSettings(allow=("localhost",))
    async with (
        relay(tmp_path, directory, retention=Retention(count=8), federation=at_home) as bed,
        calling_relay() as other,
        aiohttp.ClientSession() as web,
        bed.client(FRIEND) as friend,
    ):

        async def taken(number: int, source: int) -> bool:
            envelope = request(source, AWAY, str(number))
            if way == "link":
                async with other.link(bed) as link:
                    await link.send(envelope)
                    return await link.outcome(envelope.uid) == IS_SAFE
            body = envelope.SerializeToString()
            headers = sign_post(other.identity, other.name, DOMAIN, body, time.time())
            async with web.post(bed.http, data=body, headers=headers) as answer:
                return answer.status == 202

        for own in (11, 12):
            directory.add(own, (other.name,))
        directory.uncached.add(100)
        sources = [(FRIEND, True), (FRIEND, True), (100, False), (101, False), (11, True), (12, True), (12, False)]
        assert [(source, await taken(number, source)) for number, (source, _) in enumerate(sources)] == sources
        await until(lambda: 100 in directory.asked)
        await send(friend, request(FRIEND, AWAY, "hello"))
        await (await friend.ping())
        assert b"hello" in (await bed.waiting(str(AWAY)))[-1]


@pytest.mark.slow
async def test_strangers_are_not_told_the_exact_version(tmp_path: Path) -> None:
    """The operator at the machine is; a web server in front does not make an operator of a stranger."""
    async with relay(tmp_path, Directory()) as bed, aiohttp.ClientSession(bed.http) as web:
        for headers in ({"Host": DOMAIN}, {"X-Forwarded-For": "192.0.2.1"}, {}):
            async with web.get("/.well-known/rmb", headers=headers) as answer:
                assert (__version__ in f"{answer.headers} {await answer.text()}") == (not headers)
