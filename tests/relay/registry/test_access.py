"""A closed relay is closed: strangers get no id, record or mailbox, and read nothing."""

import time
from contextlib import AsyncExitStack
from ipaddress import ip_network
from unittest.mock import AsyncMock

import aiohttp
import pytest
from aiohttp.test_utils import make_mocked_request

from relay.app import RelayApp
from relay.limits.settings import LimitSettings
from relay.registry.access import NotAMember, RegistryAccess
from relay.registry.store import RegistryStore
from relay.settings.config import RelayConfig
from relay.signin import membership
from relay.signin.admission import hash_of, not_admitted
from relay.signin.invitations import InvitationRecord, Invitations
from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.cli import main
from rmb_peer.protocol.heartbeat import KeepaliveSettings
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.opening import open_registry
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.support.bridge_programs import running
from tests.support.hosted_registry import signer
from tests.support.processes import run_here
from tests.support.relay import ALONE, Directory, TestBed, receive, request, send
from tests.support.waiting import until


class Host:
    """Relays on one store, and clients of the last one's registry; the key of twin N is called N."""

    def __init__(self, stack, redis, redis_url):
        self._stack, self._redis, self._redis_url = stack, redis, redis_url
        self.invitations = Invitations(redis, time.time)
        self.store = RegistryStore(redis)

    async def start(self, lookup=None, domains=(), **limits):
        config = RelayConfig(
            redis_url=self._redis_url,
            listen_host="127.0.0.1",
            listen_port=0,
            federation=ALONE,
            rhythm=KeepaliveSettings(),
            domains=domains,
            limits=LimitSettings(**limits),
        )
        app = await self._stack.enter_async_context(RelayApp(config, lookup=lookup))
        self.url, self.names, self.bed = app.url, frozenset({app.address}), TestBed(app, self._redis, lookup, None)

    async def invite(self, name, until_s=None):
        await self.invitations.add(name, InvitationRecord(name, 0, until_s))

    def client(self, twin=None, ticket=None):
        credentials = Credentials(twin and signer(str(twin)), [self.url], lambda url: ticket)
        registry = open_registry("relay:", relays=[self.url], credentials=credentials)
        self._stack.push_async_callback(registry.close)
        return registry

    async def register(self, twin, ticket=None, *more_relays):
        return await self.client(twin, ticket).put(signer(str(twin)), self.names | set(more_relays), None)

    async def keeps_mail(self, twin):
        """Whether what twin 1 sends to a twin that is away is stored."""
        async with self.bed.client(1) as sender:
            await send(sender, request(1, twin))
            await (await sender.ping())
            await send(sender, request(1, 0, "marker"))
            heard = []
            while (envelope := await receive(sender)).uid != "marker":
                heard.append(envelope.error.message)
            await until(lambda: self._is_empty("1"))
        assert heard in ([], [f"twin {twin} is not admitted to this relay"])
        return not heard

    async def drops_mail(self, twin):
        return not await self.keeps_mail(twin)

    async def _is_empty(self, owner):
        return not await self.bed.waiting(owner)


@pytest.fixture
async def host(redis, redis_url, monkeypatch):
    monkeypatch.setattr(membership, "LOOK_EVERY_S", 0.02)
    async with AsyncExitStack() as stack:
        yield Host(stack, redis, redis_url)


async def test_an_id_takes_a_ticket(host):
    """Also for who says that it had one before. The operator can give one, and a lost one comes back with a ticket."""
    await host.start(admission="ticket")
    await host.invite("good")
    await host.invite("old", 1)
    returning = sign_twin(Twin(9, signer("9").account, host.names, None, 2), signer("9")).to_json()
    async with aiohttp.ClientSession(host.bed.http) as web:
        for ticket, why in (("", "needs a ticket"), ("wrong", "not known"), ("old", "has expired")):
            if ticket:  # without one the id is provisional
                with pytest.raises(RegistryUnavailable, match=why):
                    await host.register(1, ticket)
            async with web.put("/registry/v1/twins/9", json=returning, headers={"RMB-Ticket": ticket}) as answer:
                assert answer.status == 401
        assert (await host.register(1, "good")).id == 1
        await host.store.claim(signer("2").account)
        assert (await host.register(2)).id == 2
        async with web.put("/registry/v1/twins/9", json=returning, headers={"RMB-Ticket": "good"}) as answer:
            assert answer.status == 201
    assert [twins for _, twins in await host.invitations.listed()] == [[1, 9], []]


async def test_the_former_way(host):
    """With the scope `sign-in` the registry asks for nothing."""
    await host.start(admission="ticket", admission_scope="sign-in")
    assert await host.register(1) == await host.client().get(1)


@pytest.mark.slow
async def test_record_and_mailbox_go_with_the_ticket(host):
    """And come back with a new one."""
    await host.start(admission="ticket", admit=frozenset({1}))
    await host.store.put(signer("1"), host.names, None)
    await host.invite("guest")
    await host.register(2, "guest")
    assert await host.keeps_mail(2)
    await host.invitations.revoke("guest")
    await until(lambda: host.drops_mail(2))
    with pytest.raises(RegistryUnavailable, match="not known"):
        await host.register(2, "guest", "b.test")
    await host.invite("again")
    assert (await host.register(2, "again", "b.test")).version == 2
    assert await host.keeps_mail(2)


@pytest.mark.slow
async def test_with_another_registry_a_mailbox_begins_with_signing_in(host, tmp_path):
    """There anybody can name this relay. Other processes hear of it."""
    (tmp_path / "tickets").write_text(hash_of("t").hex())
    limits = {"admission": "ticket", "admit": frozenset({1}), "ticket_file": tmp_path / "tickets"}
    directory = Directory(1, 2, relays=("a.test",))
    await host.start(directory, ("a.test",), **limits)
    first = host.bed
    await host.start(directory, ("a.test",), **limits)
    assert await host.drops_mail(2)
    async with first.client(2, "other", additional_headers={"RMB-Ticket": "t"}):
        await until(lambda: host.keeps_mail(2))
    (tmp_path / "tickets").write_text("")
    assert host.bed.reload()
    assert await host.drops_mail(2)


@pytest.mark.slow
async def test_only_members_read(host):
    """By any route; a newcomer still hears how to become one."""
    await host.start(admission="list", admit=frozenset({1}), registry_read="members")
    member, other = [await host.store.put(signer(name), host.names, None) for name in "12"]
    async with aiohttp.ClientSession(host.bed.http) as web:
        for path in ("twins", "twins?ids=1", "twins/1", "twins/9", f"accounts/{member.account.hex()}", "changes"):
            async with web.get(f"/registry/v1/{path}") as answer:
                assert (answer.status, answer.headers["WWW-Authenticate"]) == (401, "RMB-Account")
    assert await host.client(1).get(2) == other
    assert await host.client(1).listed(0, 10) == [1, 2]
    for stranger in (2, 3):
        with pytest.raises(RegistryUnavailable, match="not on the list"):
            await host.client(stranger).get_by_account(member.account)
    with pytest.raises(RegistryRefused, match="rmb-relay twins add"):
        await host.register(3)
    await host.start(admission="list", registry_read="members", registry_read_from=(ip_network("127.0.0.1"),))
    assert await host.client().get(1) == member


@pytest.mark.slow
async def test_commands_and_bridges_show_who_they_are(host, tmp_path):
    """A guest stays a member when the last day of the invitation is over; the ticket alone reads no more then."""
    await host.start(admission="ticket", registry_read="members")
    await host.invite("guest")
    (tmp_path / "ticket").write_text("guest")
    relay, ticket = ("--relay", host.url), ("--relay-ticket-file", str(tmp_path / "ticket"))
    key = ("-k", "ed25519", "-m", "0x" + "01" * 32)
    assert (await run_here(main, "twin", "create", *relay, *ticket, *key)).code == 0
    refused = await run_here(main, "twin", "show", "1", *relay)
    assert refused.code == 1 and "only members may read" in refused.err
    assert (await run_here(main, "twin", "show", "1", *relay, *ticket)).code == 0
    await host.invite("guest", 1)
    assert "has expired" in (await run_here(main, "twin", "show", "1", *relay, *ticket)).err
    assert (await run_here(main, "twin", "show", "1", *relay, *ticket, *key)).code == 0
    settings = toml_settings.read({"relay": host.url, "relay-ticket-file": ticket[1], "data": str(tmp_path)})
    async with running(settings, 1) as bridge:
        await until(lambda: bridge.status()["relay"])


@pytest.mark.slow
async def test_only_a_member_can_take_a_name(host):
    await host.start(admission="ticket", registry_read="members")
    await host.invite("good")
    await host.register(1, "good")
    await host.client(1, "good").put_name(signer("1"), "lisbon")
    assert (await host.client(1, "good").get_by_name("lisbon")).id == 1
    await host.register(2)  # a provisional id
    with pytest.raises(RegistryUnavailable, match="401"):
        await host.client(2).put_name(signer("2"), "porto")


async def test_a_wrong_ticket_reads_no_name(host):
    await host.start(admission="ticket", registry_read="members")
    with pytest.raises(RegistryUnavailable, match="not known"):
        await host.client(ticket="wrong").get_by_name("lisbon")


async def test_the_key_of_a_deleted_twin_reads_nothing_even_with_a_ticket(host):
    await host.start(admission="ticket", registry_read="members")
    await host.invite("good")
    member = await host.register(1, "good")
    await host.store.delete((await host.register(2, "good")).id)
    assert await host.client(3, "good").get(member.id) == member
    with pytest.raises((RegistryRefused, RegistryUnavailable), match="deleted"):
        await host.client(2, "good").listed(0, 10)


async def test_a_newcomer_may_read_only_names():
    only_newcomers = AsyncMock()
    only_newcomers.admit.return_value = not_admitted("not a member")
    access = RegistryAccess(only_newcomers, None, (), (), time.time)
    assert not await access.is_public()
    ticket = {"RMB-Ticket": "unused invitation"}
    await access.check_reader(make_mocked_request("GET", "/", ticket, match_info={"name": "lisbon"}))
    with pytest.raises(NotAMember):
        await access.check_reader(make_mocked_request("GET", "/", ticket))
