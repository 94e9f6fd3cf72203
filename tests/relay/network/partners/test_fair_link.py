"""One site's flood across a partnership delays no other site, and both relays show the limit."""

from functools import partial

import pytest

from relay import throttling
from relay.federation import settings
from relay.federation.outbound import readers
from relay.network import monitor
from rmb_peer.protocol.link.outcomes import OutcomeCode
from tests.support.named_network import named_relay
from tests.support.partners import make_partners, partner_command, share, state_with
from tests.support.relay import request
from tests.support.scripted_partner import session
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def test_a_flood_leaves_room_and_turns_for_others(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(readers, "KEPT_BYTES_MAX", 1000)
    monkeypatch.setattr(throttling, "NOTABLE_S", 0)
    monkeypatch.setattr(monitor, "THROTTLING_S", 0.05)
    monkeypatch.setattr(settings, "FederationSettings", partial(settings.FederationSettings, entries_max=1000))
    async with (
        named_relay(tmp_path / "acme", "--partner-rate", "20") as acme,
        named_relay(tmp_path / "globex", network="globex") as globex,
    ):
        await make_partners(acme, globex)
        await share(acme, globex, warehouse := await acme.join("warehouse"))
        for site in (plant := await globex.join("plant"), office := await globex.join("office")):
            await share(globex, acme, site)
        async with (
            session(acme, warehouse) as serving,
            session(globex, plant) as flooding,
            session(globex, office, waits=True) as asking,
        ):
            await asking.send(request(office.id, warehouse.id, "first"))
            assert await serving.receive_uids(1) == ["first"]
            await until(lambda: any(globex.app.federation.relays.success.values()))
            await flooding.send(*(request(plant.id, warehouse.id, str(number)) for number in range(1200)))
            outcomes = [await flooding.outcome(str(number)) for number in range(1200)]
            assert any("too much of yours" in outcome.reason for outcome in outcomes)
            arrived = []
            for uid in "abcdefghijklmnopqrst":  # enough that the relay measures the outbox for this sender
                await asking.send(request(office.id, warehouse.id, uid))
                assert (await asking.outcome(uid)).ending is not OutcomeCode.REFUSED
                while uid not in arrived:
                    arrived += await serving.receive_uids(1)
            flood = [int(uid) for uid in arrived if uid.isdigit()]
            assert flood == list(range(len(flood))) and 0 < len(flood) < 800

            await state_with(acme, globex.live.network.key, lambda state: state.throttled_in[1])
            await state_with(globex, acme.live.network.key, lambda state: state.throttled_out[1])
            for relay, direction in ((acme, "in"), (globex, "out")):
                (listed,) = await partner_command(relay, "list")
                assert listed["throttled"] == [{"direction": direction, "setting": "--partner-rate", "per_s": 20}]
                assert "--partner-rate of 20" in (await relay.command("partner", "list"))[1]
    assert sum("throttles" in text for text in caplog.messages) == 2
