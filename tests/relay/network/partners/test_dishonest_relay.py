"""A partner's relay that does not keep the rules gains nothing."""

from contextlib import AsyncExitStack, suppress
from ipaddress import ip_address
from time import time
from types import SimpleNamespace

import aiohttp
import pytest
from websockets.exceptions import InvalidStatus

from relay.directory.addresses import AddressForbidden
from relay.directory.border import NOT_SHARED, outbox_name
from relay.federation.identity import RelayIdentity
from relay.federation.outbound.outbox_records import OutboxFull
from relay.federation.outbound.partner_shares import PartnerShares
from relay.federation.outbound.partner_transport import PartnerTransport
from relay.federation.settings import FederationSettings
from relay.limits.senders import Senders, Via
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import parse_envelope, relay_error
from rmb_peer.protocol.link.outcomes import OutcomeCode
from tests.support.named_network import named_relay
from tests.support.relay import request
from tests.support.scripted_partner import ScriptedPartner, session, sharing
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
async def bed(tmp_path, request):
    flags = getattr(request, "param", ())
    async with named_relay(tmp_path, "--federation-open", *flags) as relay:
        shared, private = await relay.join("warehouse"), await relay.join("payroll")
        globex, initech = ScriptedPartner("globex", 1 << 25), ScriptedPartner("initech", 1 << 26)
        for partner in (globex, initech):
            await relay.live.writer.add(*partner.facts(), *sharing(partner.key, shared.id, shared.signer.account))
        await relay.live.sync()
        border = relay.app.network.border
        yield SimpleNamespace(
            relay=relay, border=border, shared=shared, private=private, globex=globex, initech=initech
        )


async def _is_accepted(link, envelope):
    await link.send(envelope)
    return (await link.outcome(envelope.uid)).ending is not OutcomeCode.REFUSED


async def test_only_its_own_guests_reach_only_shared_sites_and_all_rejections_look_alike(bed):
    globex, shared, private = bed.globex, bed.shared.id, bed.private.id
    wrong = [(source, shared) for source in (private, shared, bed.initech.guest, 77, 0)]
    wrong += [(globex.guest, target) for target in (private, 78, bed.initech.guest, globex.guest + 1)]
    async with (
        session(bed.relay, bed.shared) as serving,
        session(bed.relay, bed.private) as hidden,
        globex.link(bed.relay.name) as link,
    ):
        for number, (source, target) in enumerate(wrong):
            envelope = request(source or 1, target, f"u{number}")
            envelope.source.twin = source
            assert not await _is_accepted(link, envelope)
            outcome = link.outcomes[envelope.uid]
            assert (outcome.code, outcome.reason) == await globex.post(bed.relay.name, envelope)
            assert (outcome.code, outcome.reason) == (403, NOT_SHARED.text)

        data = request(globex.guest, shared, "outsider").SerializeToString()
        async with aiohttp.request("POST", f"http://{bed.relay.name}/", data=data) as unsigned:
            assert (unsigned.status, await unsigned.text()) == (400, "bad request: message wrong source")

        assert await _is_accepted(link, request(globex.guest, shared, "by-link"))
        assert (await globex.post(bed.relay.name, request(globex.guest, shared, "by-post")))[0] == 202
        assert await serving.receive_uids(2) == ["by-link", "by-post"]
        assert hidden.got == []
    assert bed.border.rejected == {(globex.key, "wrong_source"): 10, (globex.key, "not_shared"): 8}
    assert await bed.relay.redis.keys("relay.outbox:*") == []

    globex.identity = RelayIdentity(bytes(32))
    assert (await globex.post(bed.relay.name, request(globex.guest, shared)))[0] == 401


async def test_it_reports_errors_only_about_requests_that_went_to_it(bed, monkeypatch):
    shared, attempts, deliver = bed.shared.id, [], PartnerTransport.deliver

    def recorded(transport, batch):
        attempts.extend(parse_envelope(queued.data).uid for queued in batch)
        return deliver(transport, batch)

    monkeypatch.setattr(PartnerTransport, "deliver", recorded)
    async with session(bed.relay, bed.shared) as calling, bed.globex.link(bed.relay.name) as link:
        for uid, target in (("own", bed.private.id), ("other", bed.initech.guest), ("its", bed.globex.guest)):
            assert await _is_accepted(calling, request(shared, target, uid))
        await until(lambda: bed.relay.redis.keys(f"relay.partner.requests:*{bed.globex.key.hex()}*"))
        for uid in ("own", "other", "unknown"):
            error = relay_error(uid, "forged", int(time()), Address(shared))
            assert not await _is_accepted(link, error)
            assert (await bed.globex.post(bed.relay.name, error))[0] == 403
        assert await _is_accepted(link, relay_error("its", "true", int(time()), Address(shared)))
        assert await calling.receive_uids(1) == ["its"]
        attempts.clear()
        await until(lambda: "its" in attempts)  # the partner's relay takes nothing, and a retry allows no further error
        for again in (Address(shared), Address(shared, "another")):  # errors count against no share of a mailbox
            assert (await bed.globex.post(bed.relay.name, relay_error("its", "again", int(time()), again)))[0] == 403


async def test_mailboxes_keep_guests_from_old_programs_and_the_end_closes_links(bed):
    globex, shared = bed.globex, bed.shared.id

    async def first_delivered(**options):
        async with session(bed.relay, bed.private) as own:
            assert await _is_accepted(own, request(bed.private.id, shared, "own"))
        async with session(bed.relay, bed.shared, **options) as serving:
            return await serving.receive_uids(1)

    async with globex.link(bed.relay.name) as link:
        assert await _is_accepted(link, request(globex.guest, shared, "for-old"))
        assert await first_delivered(partners=False) == ["own"]
        await until(lambda: bed.relay.app.metrics.told["relay"])
        await until(lambda: not bed.relay.app.metrics.sessions())

        assert await _is_accepted(link, request(globex.guest, shared, "before-the-end"))
        await bed.relay.live.writer.add(globex.fact._replace(is_active=False))
        assert await link.closed() == (1008, "no longer a relay of a partner")
    assert await first_delivered() == ["own"]
    assert (bed.border.rejected[globex.key, "old_program"], bed.border.rejected[globex.key, "not_shared"]) == (1, 1)
    with pytest.raises(InvalidStatus, match="401"):
        async with globex.link(bed.relay.name):
            pass


@pytest.mark.parametrize("bed", [("--partner-rate", "50")], indirect=True)
async def test_a_flood_is_not_read_and_holds_up_nobody_else(bed):
    globex, shared = bed.globex, bed.shared.id
    async with AsyncExitStack() as stack:
        serving = await stack.enter_async_context(session(bed.relay, bed.shared))
        first, second = [await stack.enter_async_context(globex.link(bed.relay.name)) for _ in range(2)]
        await first.send(*(request(77, shared, f"u{number}") for number in range(4000)))
        await until(lambda: first.outcomes)
        bed.border.bucket(globex.key).tokens -= 1e6  # so that the debt outlasts a slow machine
        await second.send(request(globex.guest, shared, "waits"))
        assert (await globex.post(bed.relay.name, request(globex.guest, shared)))[0] == 429
        assert (await bed.initech.post(bed.relay.name, request(bed.initech.guest, shared, "other")))[0] == 202
        async with session(bed.relay, bed.private) as own:
            await own.send(request(bed.private.id, shared, "own"))
            assert await serving.receive_uids(2) == ["other", "own"]
        assert second.outcomes == {}


@pytest.mark.parametrize("bed", [("--retain-count", "40")], indirect=True)
async def test_all_its_sites_have_one_share_of_a_mailbox_and_of_the_outboxes(bed):
    globex, shared = bed.globex, bed.shared.id
    async with globex.link(bed.relay.name) as link:
        accepted = [await _is_accepted(link, request(globex.guest + n % 2, shared, f"u{n}")) for n in range(30)]
    assert sum(accepted) == 10
    async with session(bed.relay, bed.private) as own:
        assert await _is_accepted(own, request(bed.private.id, shared, "own"))

    payers = Senders(border=bed.border).payers  # the same share, whichever own relay passes the envelope on
    sent = [request(globex.guest + n, shared).SerializeToString() for n in range(2)]
    assert payers(sent[0], Via("one.test", "", True)) == payers(sent[1], Via("two.test", "", True))

    shares, outbox = bed.relay.app.federation._partner_shares, outbox_name(globex.relay)
    for number in range(FederationSettings().entries_max):
        shares.take(bed.border, f"{number}{outbox}", globex.guest, 1)
    with pytest.raises(OutboxFull, match="too much waits for the network of site0@globex"):
        shares.take(bed.border, outbox, globex.guest, 1)
    shares.take(bed.border, outbox_name(bed.initech.relay), bed.initech.guest, 1)


async def test_partners_that_are_down_leave_room_for_the_others(bed):
    down = [ScriptedPartner(f"down{number}", 100 + 2 * number) for number in range(8)]
    await bed.relay.live.writer.add(*(fact for partner in down for fact in partner.facts()))
    await bed.relay.live.sync()
    settings = FederationSettings(entries_max=100, all_entries_max=1000, bytes_max=1000, all_bytes_max=10_000)

    def fill(shares, partner, size_bytes):
        taken = 0
        with suppress(OutboxFull):
            while True:
                shares.take(bed.border, outbox_name(partner.relay), partner.guest, size_bytes)
                taken += 1
        return taken

    for size_bytes, room in ((1, 400), (50, 80)):
        shares = PartnerShares(bed.relay.app.federation.relays, settings)
        taken = [fill(shares, partner, size_bytes) for partner in (*down, bed.globex, bed.initech)]
        assert (taken[0], min(taken)) == (room // 4, room // 40) and sum(taken) <= room


async def test_which_addresses_its_relays_may_have(bed):
    """Only asks the policy: nothing connects."""
    await bed.relay.live.writer.add(bed.initech.fact._replace(is_private=False))
    await bed.relay.live.sync()

    def allows(partner, address):
        policy = bed.border.address_of(partner.relay)
        try:
            policy.check_address("relay.example:443", ip_address(address))
        except AddressForbidden:
            return False
        return True

    for address in ("10.0.0.1", "127.0.0.1", "::ffff:10.0.0.1", "64:ff9b::a00:1"):
        assert allows(bed.globex, address) and not allows(bed.initech, address)
    for address in ("169.254.0.1", "fe80::1", "::ffff:169.254.0.1", "0.0.0.0", "224.0.0.1"):
        assert not allows(bed.globex, address)
    async with session(bed.relay, bed.shared) as calling:
        assert not await _is_accepted(calling, request(bed.shared.id, bed.initech.guest, "u"))
        assert "not public" in calling.outcomes["u"].reason
