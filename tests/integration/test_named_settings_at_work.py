"""Site names in the rules, topics and bridge settings of real gateways."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from rmb_peer.sdk import CallError, Client
from tests.support.ports import CLOSED
from tests.support.processes import background, run_peer, start_peer
from tests.support.programs import network, site
from tests.support.topics import heard, joined, publish, subscribe
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow

SECRET = "0x" + "17" * 32
RULES = ("--allow", "ghent:echo,secret,rmb.*", "--deny", "nobody:secret", "--topic-members", "news=lisbon,ghent")


async def test_a_site_that_joins_later_is_known_by_its_name(tmp_path):
    async with AsyncExitStack() as stack:
        net = await stack.enter_async_context(network(tmp_path, ("--name", "lisbon", *RULES)))
        (lisbon,) = net.sites
        for name in ("ghent", "nobody"):
            assert any(line.get("site") == name and "unresolved" in line["event"] for line in lisbon.gateway.events)
        flags = ("--name", "ghent", "--topic-peers", "lisbon")
        ghent = await stack.enter_async_context(site(tmp_path / "ghent", [net.relay.url], *flags, secret=SECRET))
        await lisbon.gateway.event("resolved a site name in the settings", site="ghent")

        await ghent.push(dst="lisbon", cmd="secret")
        assert (await ghent.pop())["err"]["code"] == 403
        await ghent.push(dst="lisbon", cmd="echo")
        assert (await lisbon.pop("msgbus.echo"))["src_name"] == "ghent"
        called = await run_peer("call", "lisbon,porto", "rmb.version", "--json", "--redis", ghent.store.url)
        lines = {line.get("src_name"): line["err"] for line in map(json.loads, called.out.splitlines())}
        assert (lines["lisbon"], lines[None]["code"]) == (None, 103)

        for place in (lisbon, ghent):
            await subscribe(place, "news")
        await joined(lisbon, ghent, topic="news")
        await publish(ghent, "news", "hello")
        assert [text for _, _, text in await heard(lisbon, 1)] == ["hello"]

        async with Client(lisbon.store.url) as client, client.topic("news", authors=["ghent"], via=["ghent"]) as topic:
            await topic.say("our own")
            await publish(ghent, "news", "theirs")
            assert (await anext(aiter(topic))).payload == b"theirs"
            with pytest.raises(CallError, match="no site is named porto"):
                await client.topic("news", authors=["porto"]).__aenter__()

        (tmp_path / "secret").write_text(SECRET)
        file = tmp_path / "bridge.toml"
        settings = (
            f"relay = '{net.relay.url}'\nredis = '{ghent.store.url}'\ndata = '{tmp_path}'\n"
            f"mnemonic-file = '{tmp_path}/secret'\n[bridge.nats]\nserver = 'nats://127.0.0.1:{CLOSED}'\n"
            "[[bridge.subscribe.subjects]]\nsubject = 'a'\nstream = 'A'\ntwin = "
        )
        file.write_text(f"{settings}'porto'")
        ended = await run_peer("bridge", "sync", "--config", str(file))
        assert (ended.code, "cannot resolve the site name porto" in ended.err) == (2, True)
        file.write_text(f"{settings}'lisbon'")
        async with background(await start_peer("bridge", "--config", str(file))), asyncio.timeout(PATIENCE_S):
            while f"twin {lisbon.twin}" not in str((await run_peer("bridge", "status", "--config", str(file))).out):
                pass
