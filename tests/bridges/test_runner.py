"""Bridges as operators run them: processes, a real relay, real NATS servers, configuration files."""

import asyncio
import json
import signal
import sys
from contextlib import AsyncExitStack

import pytest
from nacl.signing import SigningKey

from tests.support.bridge_programs import SEEDS, configure, make_identity, program, says, two_clusters
from tests.support.relay_process import RelayProcess
from tests.support.waiting import PATIENCE_S


@pytest.fixture
async def clusters(tmp_path):
    """A relay, and two clusters with a stream each."""
    async with two_clusters(tmp_path) as made:
        yield made


OFFERED = {"what": "publish", "subject": "plant.>", "stream": "PLANT", "readers": [2]}
WANTED = {"what": "subscribe", "subject": "plant.>", "stream": "PLANT", "twin": 1}


@pytest.mark.smoke
async def test_a_stream_is_shared_by_a_few_lines_on_each_side(clusters):
    """From two gateways' files to messages at the other side, with the status that an operator sees."""
    relay, a, b = clusters
    for side, entry in ((a, OFFERED), (b, WANTED)):
        await make_identity(side, relay)
        configure(side, relay, dict(entry))
    words = ("rmb_peer", "bridge", "--config", "gateway.toml", "--log-format", "json")
    await a.say("plant.a", b"before")
    async with program(*words, cwd=a.folder) as first:
        await says(first, "bridge runs")
        async with program(*words, cwd=b.folder) as second:
            await says(second, "bridge runs")
            await a.say("plant.a", b"live")
            await b.until_stored("PLANT", 2)
            second.kill()
            await second.wait()
        for number in range(100):
            await a.say("plant.a", str(number).encode())
        async with program(*words, cwd=b.folder) as second:
            await b.until_stored("PLANT", 102)
            async with asyncio.timeout(PATIENCE_S):
                while True:
                    status = await asyncio.create_subprocess_exec(
                        sys.executable, *("-m", *words[:4], "status", "--json"), cwd=b.folder, stdout=-1
                    )
                    output, _ = await status.communicate()
                    if status.returncode == 0 and json.loads(output)["subscribed"][0]["positions"] == {"PLANT": 102}:
                        break
            second.send_signal(signal.SIGTERM)
            assert await asyncio.wait_for(second.wait(), PATIENCE_S) == 0
    assert [one.payload for one in await b.stored("PLANT")] == [one.payload for one in await a.stored("PLANT")]


@pytest.mark.parametrize("count", [1500, pytest.param(20_000, marks=pytest.mark.long_simulation)])
@pytest.mark.release
async def test_everything_is_killed_in_turn(clusters, count):
    """Relay, both bridges and both NATS servers: all messages arrive, once and in order."""
    relay, a, b = clusters
    for side, entry in ((a, OFFERED), (b, WANTED)):
        await make_identity(side, relay)
        configure(side, relay, dict(entry))
    client = await a.connection.client()
    for number in range(count):
        await client.publish("plant.a", str(number).encode())
    await client.flush()
    words = ("rmb_peer", "bridge", "--config", "gateway.toml")
    async with AsyncExitStack() as stack:
        programs = [await stack.enter_async_context(program(*words, cwd=side.folder)) for side in (a, b)]
        stored = 0
        for turn in range(10):
            if turn % 5 in (0, 1):
                programs[turn % 5].kill()
                await programs[turn % 5].wait()
                folder = (a, b)[turn % 5].folder
                programs[turn % 5] = await stack.enter_async_context(program(*words, cwd=folder))
            elif turn % 5 == 2:
                port = relay.address.rpartition(":")[2]
                await relay.end()
                relay = await RelayProcess.start(a.folder.parent / "relay", "--listen", f"127.0.0.1:{port}")
                stack.push_async_callback(relay.end)
            else:
                await (a, b)[turn % 5 - 3].nats.restart()
            stored = min(count, stored + count // 10)
            await b.until_stored("PLANT", stored)
        await b.until_stored("PLANT", count, 300)
    assert [int(one.payload) for one in await b.stored("PLANT")] == list(range(count))


@pytest.mark.release
async def test_rhios_own_configuration(clusters):
    """The command `rhio`, its files, flags and ports; the author is found by its key."""
    relay, a, b = clusters
    (a.folder / "private.key").write_text(SEEDS[0] + "\n")
    author = SigningKey(bytes.fromhex(SEEDS[0])).verify_key.encode().hex()
    offered = 'publish: {nats_subjects: [{subject: "plant.>", stream: PLANT, readers: "*"}]}'
    wanted = f'subscribe: {{nats_subjects: [{{subject: "plant.*", stream: PLANT, public_key: "{author}"}}]}}'
    for side, entry in ((a, offered), (b, wanted)):
        endpoint = side.nats.url.removeprefix("nats://")
        (side.folder / "config.yaml").write_text(f"relay: {relay.url}\nnats: {{endpoint: '{endpoint}'}}\n{entry}\n")
    words = ("rmb_peer.commands.rhio", "-b", "0")
    async with program(*words, cwd=a.folder) as first:
        await says(first, "bridge runs")
        async with program(*words, "-c", "config.yaml", cwd=b.folder, PRIVATE_KEY=SEEDS[1]) as second:
            await says(second, "bridge runs")
            await a.say("plant.a", b"hello")
            await b.until_stored("PLANT", 1)
    (record,) = await b.records("PLANT")
    assert (record.author.hex(), record.payload) == (author, b"hello")


@pytest.mark.release
@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("relay: [7]", "relay (line 1): expected strings"),
        ("relay: ws://localhost:1", "cannot read the private key private.key"),
        ("nodes: []", "cannot read the private key private.key"),
        ("a: [", "not valid YAML"),
    ],
)
async def test_what_rhio_says_of_files_that_cannot_be_used(tmp_path, text, words):
    (tmp_path / "config.yaml").write_text(text)
    async with program("rmb_peer.commands.rhio", cwd=tmp_path) as process:
        _, errors = await process.communicate()
    assert process.returncode == 2
    assert words in errors.decode()
    assert "Traceback" not in errors.decode()
