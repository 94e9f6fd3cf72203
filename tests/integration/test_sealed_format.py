"""Sealed format 2 with real processes: beside format 1, after the loss of a store, and with changing keys."""

import asyncio
import base64
import json
import os
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import permutations
from subprocess import run

import pytest

from rmb_peer.protocol.identity import Identity
from rmb_peer.queues import keys
from rmb_peer.queues.codec.program_side import read_request
from rmb_peer.sdk import Call, Client, DirectClient
from tests.support.first_release import OLDEST_PEER, ROOT, first_release
from tests.support.programs import RelayProgram, network, new_secret, payload, running, site
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow
ECHO = "msgbus.test.echo"


async def round_trip(a, b, **changes):
    await a.push(b.twin, **changes)
    await b.respond(request := await b.pop(ECHO))
    assert payload(await a.pop()) == b'"ok"'
    return request


async def restart(place, **environment):
    await place.gateway.kill()
    place.gateway._env.update(environment)
    await place.gateway.start()
    await place.gateway.connected()


async def leave_at_relay(a, b, **changes):
    await a.push(b.twin, **changes)
    async with asyncio.timeout(PATIENCE_S):
        while await a.redis.exists(keys.LOCAL_REQUESTS, keys.TAKING_REQUESTS) or await a.redis.xlen(keys.OUTBOX):
            await asyncio.sleep(0.02)


@asynccontextmanager
async def three_sites_in_format_2(folder, relay):
    async with running(relay), AsyncExitStack() as stack:
        a, b, c = await asyncio.gather(*(stack.enter_async_context(site(folder / n, [relay.url])) for n in "abc"))
        data = os.urandom(400_000)
        await a.push(b.twin, c.twin, sign=True, dat=base64.b64encode(data).decode(), ret="unread")
        for receiver in (b, c):
            request = await receiver.pop(ECHO)
            assert (payload(request), "proof" in request) == (data, True)  # which only format 2 carries
        yield a, b, c


async def test_old_and_new_gateways_in_all_combinations_at_an_old_relay(tmp_path):
    earlier = first_release(tmp_path / "release")
    relay = RelayProgram(tmp_path / "relay")
    relay._env.update(earlier)
    async with three_sites_in_format_2(tmp_path, relay) as (a, b, c):
        await restart(c, **earlier)  # an upgrade is taken back
        for one, other in permutations((c, b, a), 2):
            assert ("sealed" in await round_trip(one, other)) == (other is not c)
        await a.gateway.event("a twin has gone back to format 1")

        await restart(c, PYTHONPATH=str(ROOT))
        assert "proof" in await round_trip(a, c, sign=True)


@pytest.mark.long_simulation
async def test_both_formats_in_all_combinations_at_todays_relay(tmp_path):
    earlier = first_release(tmp_path / "release", OLDEST_PEER)
    async with three_sites_in_format_2(tmp_path, RelayProgram(tmp_path / "relay")) as (a, b, c):
        arguments = c.gateway.arguments
        c.gateway.arguments = (*arguments, "--most-format", "1")
        await restart(c, **earlier)
        for one, other in permutations((c, b, a), 2):
            assert (await round_trip(one, other))["sealed"]
        await a.gateway.event("a twin has gone back to format 1")

        c.gateway.arguments = arguments
        await restart(c, PYTHONPATH=str(ROOT))
        assert "proof" in await round_trip(a, c, sign=True)


async def test_mail_outlasts_kills_and_the_loss_of_the_store(tmp_path):
    async with network(tmp_path, (), ("--least-format", "2")) as net:
        a, b = net.sites
        await b.gateway.kill()
        await leave_at_relay(a, b, tag="by the prekey in the record")
        await restart(a)
        await restart(b)
        assert (await b.pop(ECHO))["tag"] == "by the prekey in the record"

        await b.gateway.stop()
        await b.redis.flushall()
        await leave_at_relay(a, b, tag="by asking for the key")
        await restart(b)
        assert (await b.pop(ECHO))["tag"] == "by asking for the key"
        await round_trip(b, a)


async def test_rotate_revoke_and_change_the_root(tmp_path):
    async def command(secret, *words, given=b""):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "rmb_peer", "keys", *words, "--json", "--relay", relay.url),
            env=os.environ | {"RMB_MNEMONIC": secret},
            cwd=tmp_path,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        out, _ = await process.communicate(given)
        return json.loads(out) if process.returncode == 0 else process.returncode

    relay, root = RelayProgram(tmp_path / "relay"), new_secret()
    async with (
        running(relay),
        site(tmp_path / "a", [relay.url], secret=root) as a,
        site(tmp_path / "b", [relay.url]) as b,
    ):
        twin = a.twin
        await round_trip(b, a)
        [first] = (await command(root, "rotate", "--out", "first"))["working_keys"]
        await a.gateway.stop()
        await leave_at_relay(b, a, tag="for the key before", ret="unread")
        await restart(a, RMB_MNEMONIC=(tmp_path / "first").read_text())
        assert (a.twin, (await a.pop(ECHO))["tag"]) == (twin, "for the key before")
        async with Client(a.store.url) as asker:
            asking = asyncio.create_task(asker.call_many([Call(b.twin, "test.echo", sign=True)], timeout_s=60))
            await b.respond(request := await b.pop(ECHO))
            await asking
        proof = read_request(json.dumps(request).encode()).proof
        assert (await command(root, "verify", given=proof))["key"] == first["key"]

        await command(root, "root", "--out", "root")
        root = (tmp_path / "root").read_text()
        await command(root, "rotate", "--out", "second")
        assert len((await command(root, "revoke", first["key"]))["working_keys"]) == 1
        assert "was revoked" in (await a.gateway.event("our record may be wrong"))["reason"]
        await until(lambda: "the key was revoked" in str(a.gateway.events))  # the relay has ended its session

        await asyncio.gather(restart(a, RMB_MNEMONIC=(tmp_path / "second").read_text()), restart(b))
        assert (await round_trip(a, b))["src"] == str(twin)  # the pin has followed
        await round_trip(b, a)
        async with DirectClient((tmp_path / "second").read_text(), [relay.url]) as client:
            assert (await client.call(b.twin, "rmb.version", timeout_s=60)).source == str(b.twin)


async def test_keys_change_in_a_file_of_twins(tmp_path):
    """The command prints the entry, and the operator puts it in."""
    file, root, other = tmp_path / "twins.toml", new_secret(), new_secret()
    registry = ("--registry", f"file:{file}")
    relay = RelayProgram(tmp_path / "relay", *registry)

    def entry(number, secret):
        keys = Identity.from_secret(secret, "sr25519", os.urandom)
        fields = f'account = "{keys.account.hex()}"\nrelays = "localhost:{relay.port}"\npk = "{keys.public_key.hex()}"'
        return f"[[twins]]\nid = {number}\n{fields}\n"

    async def change(secret, *words):
        command = (sys.executable, "-m", "rmb_peer", "keys", *words, *registry)
        environment = os.environ | {"RMB_MNEMONIC": secret}
        done = await asyncio.to_thread(run, command, env=environment, cwd=tmp_path, capture_output=True, text=True)
        assert (done.returncode, "nothing has changed yet" in done.stderr) == (1, True), done.stderr
        file.write_text(done.stdout + entry(2, other))

    file.write_text(entry(1, root) + entry(2, other))
    await change(root, "rotate", "--out", "worker")
    await change(root, "root", "--out", "root")
    async with (
        running(relay),
        site(tmp_path / "a", [relay.url], *registry, secret=(tmp_path / "worker").read_text()) as a,
        site(tmp_path / "b", [relay.url], *registry, secret=other) as b,
    ):
        await round_trip(b, a)
        assert (await round_trip(a, b))["src"] == "1"
        await change((tmp_path / "root").read_text(), "revoke", "--all")
        await until(lambda: "the key was revoked" in str(a.gateway.events))
