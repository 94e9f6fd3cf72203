"""A gateway and a bridge without a `network:` registry cannot tell a partner from a member: none reaches them."""

from contextlib import AsyncExitStack

import pytest

from relay.app import RelayApp
from relay.directory.border import OLD_PROGRAM
from relay.settings.flags import parse_arguments
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.protocol.address import Address
from tests.support.named_network import named_relay
from tests.support.nats import nats_server
from tests.support.ports import server_port
from tests.support.programs import GatewayProgram, Program, Site, new_secret, running
from tests.support.relay import request
from tests.support.scripted_partner import ScriptedPartner, session, sharing
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def test_a_partner_reaches_neither_by_any_process_of_the_relay(tmp_path):
    async with AsyncExitStack() as stack:
        relay = await stack.enter_async_context(named_relay(tmp_path / "relay"))
        flags = ["--listen", f"127.0.0.1:{server_port()}", "--domain", relay.name, "--redis", relay.redis_url]
        flags += ["--data", str(tmp_path / "relay"), "--tls", "off", "--drain-s", "0"]
        other = await stack.enter_async_context(RelayApp(parse_arguments(flags, raises=True)))

        async def environment(name):
            return {"RMB_RELAY_TICKET": (await relay.invite("--for", name, "--once")).ticket}

        store = await EmbeddedValkey.start(tmp_path / "store", port=server_port())
        stack.push_async_callback(store.stop)
        gateway = GatewayProgram([relay.url], store.url, new_secret())
        gateway._env.update(await environment("warehouse"))
        await stack.enter_async_context(running(gateway))
        await gateway.connected()
        stack.push_async_callback((site := Site(gateway, store)).close)

        variables = await environment("plant") | {"RMB_MNEMONIC": new_secret()}
        creating = Program("rmb_peer", "twin", "create", "--relay", relay.url, env=variables)
        await creating.start()
        assert await creating.ended() == 0, creating.events
        nats = await stack.enter_async_context(nats_server(tmp_path / "nats"))
        (config := tmp_path / "bridge.toml").write_text(
            f'relay = "{relay.url}"\n[bridge.nats]\nserver = "{nats.url}"\n'
            '[[bridge.publish.subjects]]\nsubject = "plant.>"\nstream = "PLANT"\nreaders = "*"\n'
        )
        bridge = Program("rmb_peer", "bridge", "--config", str(config), "--log-format", "json", env=variables)
        await stack.enter_async_context(running(bridge))
        await bridge.event("now connected")

        owners = [one.owner for one in relay.app.passing._delivery._sessions]
        assert len(owners) == 2 and Address(site.twin) in owners
        partner = ScriptedPartner("globex", 1 << 25)
        await relay.live.writer.add(*partner.facts())
        for owner in owners:
            account = (await relay.live.store.about_site(owner.twin)).site(owner.twin).account
            await relay.live.writer.add(*sharing(partner.key, owner.twin, account))
        border, borders = relay.app.network.border, [app.network.border for app in (relay.app, other)]
        await until(lambda: all(one.partners.may_cross(to.twin, partner.guest) for one in borders for to in owners))
        await until(lambda: other.passing.links)

        sent_before = relay.app.metrics.message_tx
        async with partner.link(relay.name) as direct, partner.link(relay.name, at=other.address) as passed:
            for owner in owners:
                envelope = request(partner.guest, str(owner), f"to-{owner.twin}")
                await direct.send(envelope)
                assert (await direct.outcome(envelope.uid)).reason == OLD_PROGRAM.text
                assert await partner.post(relay.name, envelope) == (403, OLD_PROGRAM.text)
                await passed.send(envelope)
            await until(lambda: border.rejected[partner.key, OLD_PROGRAM.reason], equals=6)
        await until(lambda: relay.app.metrics.told["relay"], equals=2)
        assert relay.app.metrics.message_tx == sent_before

        async with session(relay, own := await relay.join("shops")) as client:
            await client.send(*(request(own.id, str(owner), f"own-{owner.twin}") for owner in owners))
            await until(lambda: relay.app.metrics.message_tx >= sent_before + 2)
