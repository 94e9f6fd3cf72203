"""Who gets a twin id of which the registry has no record."""

import aiohttp
import pytest

from relay.settings.flags import parse_arguments
from relay.signin.admission import hash_of
from relay.signin.invitations import InvitationRecord
from rmb_peer.protocol.ss58 import encode_account
from rmb_peer.registry.errors import RegistryUnavailable
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.relay.registry.test_access import host as host
from tests.relay.registry.test_provisional import sign_in
from tests.support.hosted_registry import record, signer

OWNER = encode_account(signer("50").account)


async def start(host, *flags):
    limits = parse_arguments(list(flags), raises=True).limits
    await host.start(**{name: getattr(limits, name) for name in limits.__dataclass_fields__})


async def put(host, name, twin, ticket=None):
    """Return the status and error with which the registry answers a key that says it was `twin`."""
    body, headers = record(name, twin, 2, tuple(host.names)).to_json(), {"RMB-Ticket": ticket} if ticket else {}
    async with (
        aiohttp.ClientSession(host.bed.http) as web,
        web.put(f"/registry/v1/twins/{twin}", json=body, headers=headers) as response,
    ):
        return response.status, (await response.json()).get("error")


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["all", "sign-in"])
@pytest.mark.parametrize("mode", ["list", "ticket"])
async def test_a_listed_id_does_not_go_to_the_first_key_that_asks(host, mode, scope, caplog):
    await start(host, "--admission", mode, "--admission-scope", scope, "--admit", "50")
    await host.invite("good")
    assert [(await put(host, "50", 50, ticket))[0] for ticket in (None, "good")] == [401, 401]
    assert await sign_in(host, 50) == 401
    assert "an account asks for a twin id" in caplog.text


async def test_a_stranger_cannot_tell_listed_ids_from_others(host):
    await start(host, "--admission", "ticket", "--admit", "50")
    assert await put(host, "stranger", 50) == await put(host, "stranger", 51)


@pytest.mark.slow
@pytest.mark.parametrize("recovery", ["auto", "all", "off"])
@pytest.mark.parametrize("mode", ["list", "ticket"])
async def test_an_id_that_is_listed_with_its_account_returns_to_that_account(host, mode, recovery):
    await start(host, "--admission", mode, "--admit", f"7,50={OWNER}", "--id-recovery", recovery)
    assert (await put(host, "stranger", 50))[0] == 401
    assert (await put(host, "50", 50))[0] == 201
    assert await sign_in(host, 50) == 101
    assert (await put(host, "7", 7))[0] == (201 if recovery == "all" else 401)


async def test_a_gateway_keeps_its_id_until_the_operator_has_listed_its_account(host, tmp_path):
    (listed := tmp_path / "admit").write_text("50")
    await start(host, "--admission", "list", "--admit-file", str(listed))
    client = host.client(50)
    client.recall(record("50", 50).twin)
    with pytest.raises(RegistryUnavailable, match=f"--admit 50={OWNER}"):
        await client.put(signer("50"), host.names, None)
    listed.write_text(f"50={OWNER}  # Ghent")
    assert host.bed.reload()
    assert (await client.put(signer("50"), host.names, None)).id == 50


@pytest.mark.slow
@pytest.mark.parametrize(("recovery", "status"), [("auto", 201), ("off", 401)])
async def test_the_operator_can_stop_members_from_choosing_an_id(host, tmp_path, recovery, status):
    (tickets := tmp_path / "tickets").write_text(hash_of("good").hex())
    await start(host, "--admission", "ticket", "--ticket-file", str(tickets), "--id-recovery", recovery)
    assert (await put(host, "member", 9, "good"))[0] == status
    assert (await host.register(1, "good")).id == 1
    assert (await put(host, "late", 1, "good"))[0] == 403, "which makes a gateway claim a new id"


async def test_a_site_that_returns_after_a_restore_uses_its_invitation_up_again(host):
    await start(host, "--admission", "ticket")
    await host.invitations.add("porto", InvitationRecord("porto", 0, None, once=True))
    assert (await put(host, "porto", 9, "porto"))[0] == 201
    with pytest.raises(RegistryUnavailable, match="has been used"):
        await host.register(1, "porto")


@pytest.mark.parametrize("owner_first", [False, True])
async def test_a_new_twin_does_not_get_an_id_that_is_listed_with_an_account(host, owner_first):
    other = encode_account(signer("60").account)
    await start(host, "--admit", f"1={OWNER},2={other}", "--admission", "list", "--admission-scope", "sign-in")
    if owner_first:
        assert (await host.client(50).put(signer("50"), host.names, None)).id == 1
    assert (await host.client(7).put(signer("7"), host.names, None)).id == 3
    assert (await put(host, "60", 2))[0] == 201
