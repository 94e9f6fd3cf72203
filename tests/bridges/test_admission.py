"""Rules and limits for requests to a bridge, and revocation of author keys, through a real relay."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import pytest_asyncio

from rmb_peer.bridges import runner as program
from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.configuration.settings import NETWORK, BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.requests import MESSAGES, MessagesRequest, Reply
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.commands import bridge as bridge_command
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.sdk import DirectClient
from tests.bridges.test_app import running
from tests.support.bridge_programs import working_key
from tests.support.nats import connected, make_stream, nats_server
from tests.support.programs import new_secret
from tests.support.relay_process import RelayProcess
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

in_module_loop = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def servers(tmp_path_factory):
    """A relay, a NATS connection, and settings that publish a stream to everybody."""
    directory = tmp_path_factory.mktemp("admission")
    relay = await RelayProcess.start(directory / "relay")
    async with nats_server(directory / "nats") as nats, connected(NatsLogin((nats.url,))) as connection:
        await make_stream(connection, "PLANT", "plant.>")
        yield relay, connection, BridgeSettings(
            nats=NatsLogin((nats.url,)), relays=(relay.url,), register=True, data=directory / "data",
            publish=(Publication("plant.>", "PLANT", None),),
        )  # fmt: skip
    await relay.end()


@asynccontextmanager
async def publisher_and_two_readers(servers):
    relay, _, settings = servers
    async with (
        running(settings, 1) as bridge,
        DirectClient(new_secret(), [relay.url], register=True) as first,
        DirectClient(new_secret(), [relay.url], register=True) as second,
    ):
        await until(lambda: bridge.status()["relay"] and not bridge.status()["nats"])
        yield bridge, first, second


async def code_of(client, bridge, command, payload=b"", **envelope):
    try:
        await client._endpoint.ask(bridge.twin.id, command, payload, session="bridge", timeout_s=60, **envelope)
    except ErrorAnswer as error:
        return error.code
    return 200


def settings_of(text, directory, monkeypatch):
    """What `rmb-peer bridge` reads from a file."""
    read = []
    (directory / "gateway.toml").write_text(text)
    monkeypatch.setattr(program, "run", lambda settings, *_, **__: read.append(settings()))
    monkeypatch.setattr("rmb_peer.runtime.logs.setup_logging", lambda *_: None)
    code = bridge_command.main(["--config", str(directory / "gateway.toml"), "--mnemonic", new_secret()])
    return read[0] if read else code


@in_module_loop
async def test_rules_apply_to_requests_and_are_reloaded(servers, tmp_path, monkeypatch):
    async with publisher_and_two_readers(servers) as (bridge, first, second):
        one, two = first.twin.id, second.twin.id
        request = MessagesRequest(NETWORK, bridge.author, ("plant.>",)).to_bytes()
        everybody = '"*"'
        for rules, readers, stream, version in (
            (f'deny = ["bad:*"]\ngroup = {{bad = [{one}]}}', everybody, [403, 200], [403, 200]),
            (f'allow = ["{two}:vm.*"]', everybody, [200, 200], [403, 403]),
            (f'allow = ["{two}:*"]', everybody, [200, 200], [403, 200]),
            (f'allow = ["{two}:bridge.*"]', everybody, [403, 200], [403, 403]),
            ("", [one], [200, 403], [200, 403]),
        ):
            entry = f'[[bridge.publish.subjects]]\nsubject = "plant.>"\nstream = "PLANT"\nreaders = {readers}'
            bridge.reload(settings_of(f"{rules}\n{entry}", tmp_path, monkeypatch))
            assert [await code_of(who, bridge, MESSAGES, request) for who in (first, second)] == stream, rules
            assert [await code_of(who, bridge, "rmb.version") for who in (first, second)] == version, rules
        assert bridge.status()["counts"]["refused: NotAllowed"] == 9


def test_an_invalid_rule_is_a_usage_error(tmp_path, monkeypatch, capsys):
    assert settings_of('deny = ["13"]', tmp_path, monkeypatch) == 2
    assert "TWINS:COMMANDS" in capsys.readouterr().err


@in_module_loop
async def test_requests_are_limited_in_size_and_per_twin(servers):
    async with publisher_and_two_readers(servers) as (bridge, first, second):
        request = MessagesRequest(NETWORK, bridge.author, ("plant.>",), "PLANT")
        padding = b"\xfa\x07\xe0\xd4\x03" + bytes(60_000)  # an unknown field
        assert await code_of(first, bridge, MESSAGES, request.to_bytes() + 2 * padding) == 413
        assert await code_of(first, bridge, MESSAGES, request.to_bytes() + padding, tags="x" * 10_000) == 413

        waits = replace(request, wait_s=50, filters=("plant.unused",)).to_bytes() + padding
        held = [asyncio.create_task(code_of(first, bridge, MESSAGES, waits)) for _ in range(75)]
        assert await next(asyncio.as_completed(held)) == 429
        assert await code_of(second, bridge, MESSAGES, request.to_bytes()) == 200
        await until(lambda: sum(not task.done() for task in held) <= 70)  # 4 MiB
        assert {task.result() for task in held if task.done()} == {429}
        for task in held:
            task.cancel()


@in_module_loop
async def test_an_author_key_is_dropped_when_its_signing_key_is_revoked(servers, tmp_path):
    """While the subscriber runs and after its restart; then the twin's new key is learned."""
    relay, _, settings = servers
    asked = asyncio.Queue()

    def author(secret, key):
        client = DirectClient(secret, [relay.url], session="bridge")

        @client.command("bridge.author")
        async def own_key(request):
            return key

        @client.command(MESSAGES)
        async def streams(request):
            asked.put_nowait(MessagesRequest.from_bytes(request.payload).author)
            return Reply().to_bytes()

        return client

    key = await working_key(relay, tmp_path)
    wants = replace(
        settings, publish=(), subscribe=(SubscriptionSettings("plant.>", "PLANT", twin=key.twin),), data=tmp_path / "r"
    )
    async with asyncio.timeout(PATIENCE_S):
        async with running(wants, 2) as reader, author(key.secret, b"s" * 32):
            assert await asked.get() == b"s" * 32
            await key.revoke()
            await until(lambda: "revoked" in reader.status()["subscribed"][0]["last_error"])
        async with author(key.root, b"n" * 32), running(wants, 2):
            assert await asked.get() == b"n" * 32


@in_module_loop
async def test_an_author_key_stored_by_an_earlier_release_is_used_and_then_confirmed(servers, tmp_path):
    _, _, settings = servers
    async with running(settings, 1) as author:
        await until(lambda: author.status()["relay"])
        twin, file = author.twin.id, tmp_path / "bridge.json"
        file.write_text(json.dumps({f"author {twin}": author.author.hex()}))
        wants = replace(
            settings, publish=(), subscribe=(SubscriptionSettings("other.>", "PLANT", twin=twin),), data=tmp_path
        )
        async with running(wants, 2):
            await until(lambda: f"signer {twin} {author.author.hex()}" in json.loads(file.read_text()))


@pytest.mark.parametrize(
    ("prefix", "key", "is_stored"),
    [
        *(("", key, False) for key in ("/.rhio/a", "./.rhio/a", "a/../.rhio/a", "\\.rhio\\a", ".rhio", "/", "a\0")),
        *(("theirs/", key, False) for key in ("../a", "a/../../b", "..\\a", "..")),
        *(("", key, True) for key in ("/a", "a//b", "a/", "..a/b..", ".rhiox", "a/.rhio/b")),
        ("theirs/.", "./a", False),
        ("theirs/", ".rhio/a", True),
    ],
)
def test_keys_stay_inside_the_prefix_and_outside_the_sidecars(prefix, key, is_stored):
    assert (BucketSubscription("remote", "local", prefix=prefix).refusal(key, 1) == "") == is_stored
