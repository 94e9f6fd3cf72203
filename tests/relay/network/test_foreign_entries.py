"""A primary's status when it receives entries that it has not written."""

from asyncio import to_thread

import pytest

from relay import cli
from rmb_peer.protocol.directory.facts import Membership, Site, sign_fact
from tests.relay.network import test_relays
from tests.relay.network.test_history import page
from tests.relay.network.test_replace_key import forge, founded, now, result
from tests.support.directory import key_of
from tests.support.services import put_back, snapshot

pytestmark = pytest.mark.slow
host, pair = test_relays.host, test_relays.pair


async def has_alarm(relay):
    return any("rmb-relay history" in one and "replace-key" in one for one in (await page(relay)).problems)


@pytest.mark.release
@pytest.mark.parametrize("epoch", [1, 9])
async def test_the_alarm_stays_until_it_is_acknowledged_or_the_key_is_replaced(host, epoch, capsys):
    a, since = await founded(host), now()
    await forge(a, Membership(7, "admins"), epoch=epoch, store=a.relay.live.store)
    await a.stop()
    assert await has_alarm(await a.start())
    (config := a.folder / "relay.toml").write_text(f'redis = "{a.url}"')
    check = ["status", "--check", "--config", str(config), "--url", f"http://{a.relay.name}"]
    assert await to_thread(cli.main, check) == 1 and "replace-key" in capsys.readouterr().out
    assert (await a.relay.command("history", "--seen", "1"))[0] == 2
    assert (await a.relay.command("history", "--acknowledge"))[0] == 0
    assert await to_thread(cli.main, check) == 0
    await forge(a, Membership(8, "admins"), epoch=epoch, store=a.relay.live.store)
    assert await has_alarm(a.relay)
    await a.stop()
    await result(a, since)
    assert not await has_alarm(await a.start())


@pytest.mark.ci_rows("emptied")
@pytest.mark.parametrize("loss", ["restore", "emptied", "rolled back"])
async def test_own_entries_that_return_after_a_loss_are_no_alarm(host, loss):
    relay, file = await (a := await host("a")).found(), str(a.folder / "backup")
    assert (await relay.command("backup", file))[0] == 0
    earlier = await snapshot(a.redis)
    (seen,) = await relay.live.writer.add(Site(7, key_of(7)))
    lost = [sign_fact(relay.live.network.signer(), Membership(7, "shops"), seen.version)]  # not in the relay's memory
    await relay.live.look()
    if loss == "restore":
        await a.stop()
        await a.redis.flushall()
        assert (await relay.command("restore", file))[0] == 0
        relay = await a.start()
    else:
        await (a.redis.flushall() if loss == "emptied" else put_back(a.redis, earlier))
        await relay.live.look()
    assert await relay.live.store.receive(lost)
    assert not await has_alarm(relay)
    await relay.live.writer.add(Site(8, key_of(8)))
    await forge(a, Membership(7, "admins"), store=relay.live.store)
    assert await has_alarm(relay)


@pytest.mark.release
async def test_a_promotion_is_no_alarm_at_either_primary(pair):
    a, b = pair
    await b.stop()
    missed = await a.relay.live.writer.add(Membership(7, "shops"))
    await a.stop()
    promoted = await (await b.start()).live.writer.promote()
    await b.relay.live.sync()
    assert await b.relay.live.store.receive(missed) and not await has_alarm(b.relay)
    await b.stop()
    assert await (await a.start()).live.store.receive(promoted) and not await has_alarm(a.relay)
