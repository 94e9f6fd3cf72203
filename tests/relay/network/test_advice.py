"""What relays and sites tell their operators to do around a replacement of the signing key."""

from dataclasses import replace

import pytest

from relay.network.peer_state import PeerStates
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.registry.errors import RegistryUnavailable
from tests.relay.network import test_relays
from tests.relay.network.test_replace_key import directory_of, founded, now, result
from tests.support.waiting import until

host = test_relays.host


@pytest.mark.parametrize(("error", "is_unknown"), [("401 twin not found 7", True), ("Connection refused", False)])
def test_a_site_that_no_relay_knows_is_told_to_join_again(error, is_unknown):
    relay = {"url": "wss://a", "last_error": {"text": f"relay refused the connection: {error}"}}
    live = {"network": {"replacing_key": True, "overdue": True}, "registry_problem": "401", "relays": [relay]}
    assert ["new invitation" in str(one) for one in gateway_problems(live, None)] == [is_unknown] * 4
    live["relays"].append({"url": "wss://b", "connected": True})
    assert "new invitation" not in str(list(gateway_problems(live, None)))


@pytest.mark.release
async def test_the_only_relay_with_data_from_before_a_replacement_is_told_to_replace_the_key(host):
    async def problem():
        return (await PeerStates(b.redis).read()).problem

    a, b = await founded(host), await host("b")
    await a.relay.join("porto")
    assert (await a.relay.command("backup", file := str(a.folder / "backup")))[0] == 0
    await a.stop()
    await result(a, now())
    assert (await replace(a.relay, redis_url=b.url).command("restore", file))[0] == 0
    b.port = a.port
    await b.found()
    with pytest.raises(RegistryUnavailable):
        await b.relay.live.learn(list((await directory_of(a)).entries(COMMON)))
    await until(problem)
    assert "no other relay" in await problem() and "replace-key" in await problem()
    code, _, errors = await b.relay.command("group", "add", "shops", "porto")
    assert code == 1 and "was replaced" in errors and "cannot use the Redis" not in errors


@pytest.mark.slow
async def test_a_missing_key_file_and_a_mistyped_word_are_named(host):
    a = await founded(host)
    copy = a.folder / "copy"
    assert "does not exist" in (await a.relay.command("recovery-key", str(copy)))[2]
    copy.write_text((a.folder / "recovery.key").read_text().replace(" ", " qq", 1))
    assert "word 2 " in (errors := (await a.relay.command("recovery-key", str(copy)))[2]) and " qq" not in errors
