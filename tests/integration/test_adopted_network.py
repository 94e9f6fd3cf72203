"""A relay and sites from before named networks: the sites are upgraded, and then the relay gets `--network`."""

from contextlib import AsyncExitStack
from functools import partial
from itertools import permutations

import pytest

from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.embedded.valkey_socket import checked_url_in
from rmb_peer.protocol.directory.facts import NEW_ID_MIN
from tests.support.first_release import OLDEST_PEER, ROOT, first_release
from tests.support.named_network import NamedRelay
from tests.support.ports import server_port
from tests.support.programs import GatewayProgram, Program, RelayProgram, Site, new_secret, payload, running
from tests.support.waiting import until

pytestmark = pytest.mark.release

BEFORE_NETWORKS = "963c9577"


async def test_sites_keep_working_with_their_settings_until_they_are_removed(tmp_path):
    earlier = first_release(tmp_path / "release", BEFORE_NETWORKS)
    oldest_peer = first_release(tmp_path / "oldest-peer", OLDEST_PEER)
    relay = RelayProgram(tmp_path / "relay", "--admission", "ticket", "--drain-s", "0")
    relay._env.update(earlier)
    commands = NamedRelay(None, None, checked_url_in(relay.folder))
    sites = {}
    async with AsyncExitStack() as stack:

        async def add(name, release):
            store = await EmbeddedValkey.start(tmp_path / name, port=server_port())
            stack.push_async_callback(store.stop)
            gateway = GatewayProgram([relay.url], store.url, new_secret(), "--name", name)
            ticket = (await commands.invite("--for", name, "--once")).ticket
            gateway._env.update(release, RMB_RELAY_TICKET=ticket)
            await stack.enter_async_context(running(gateway))
            await gateway.connected()
            sites[name] = Site(gateway, store)
            stack.push_async_callback(sites[name].close)
            sites[name].serve("test.echo")

        async def upgrade(name, release):
            gateway = sites[name].gateway
            await gateway.stop()
            gateway._env.update(release)
            await gateway.start()
            await gateway.connected()

        async def call(caller, target):
            await sites[caller].push(target)
            return await sites[caller].pop()

        async def succeeds(caller, target):
            return (await call(caller, target))["err"] is None

        await stack.enter_async_context(running(relay))
        await add("lisbon", earlier)
        await add("porto", earlier)
        await until(partial(succeeds, "lisbon", "porto"))

        await upgrade("lisbon", {"PYTHONPATH": str(ROOT)})
        await upgrade("porto", oldest_peer)
        await until(partial(succeeds, "lisbon", "porto"))

        await relay.stop()
        relay._env["PYTHONPATH"] = str(ROOT)
        relay.flags = ("--network", "acme", "--processes", "2", "--drain-s", "0")
        await relay.start()
        await relay.event("all processes serve")
        [created] = [line for line in relay.events if line["event"] == "created the network"]
        assert (created["adopted"], created["suspended"]) == (2, 0)
        words = [
            "join",
            (await commands.invite("--for", "braga", "--once")).text(),
            "--folder",
            str(tmp_path / "braga"),
        ]
        joining = Program("rmb_peer", *words, "--redis", sites["porto"].store.url + "?db=1", env=oldest_peer)
        await joining.start()
        assert await joining.ended() == 0, joining.events
        await add("faro", oldest_peer)
        assert sites["faro"].twin >= NEW_ID_MIN
        for caller, name in permutations(sites, 2):
            await until(partial(succeeds, caller, name))
            assert payload(await call(caller, sites[name].twin)) == b"hello"

        assert (await commands.command("remove", "porto"))[0] == 0

        async def is_rejected():
            await sites["lisbon"].push(sites["porto"].twin, exp=3)
            error = str((await sites["lisbon"].pop())["err"])
            return "not admitted" in error or "was deleted" in error  # the second, once the caller's gateway knows

        await until(is_rejected)
        await sites["porto"].push(sites["faro"].twin, exp=2)
        assert (await sites["porto"].pop())["err"] is not None
        assert await succeeds("faro", "lisbon")
