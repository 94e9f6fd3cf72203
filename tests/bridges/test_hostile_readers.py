"""A running bridge with a stream and a bucket, and a reader that sends hostile requests through a real relay."""

import asyncio
import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
from blake3 import blake3

from rmb_peer.bridges.configuration.bucket_settings import BucketPublication, BucketSettings
from rmb_peer.bridges.configuration.settings import NETWORK, BridgeSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.object_requests import (
    BYTES,
    OBJECTS,
    BytesQuestion,
    ObjectsQuestion,
    ObjectsReply,
    Piece,
    read_bytes_answer,
)
from rmb_peer.bridges.core.requests import MESSAGES, MessagesRequest, Reply
from rmb_peer.bridges.messages import message_server
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.pb import bridge_pb2 as pb
from rmb_peer.sdk import DirectClient
from tests.bridges.test_app import relay, running
from tests.support import hostile
from tests.support.nats import connected, make_stream, nats_server
from tests.support.programs import new_secret
from tests.support.s3 import login_of, s3_server, s3_store
from tests.support.waiting import until

__all__ = ["relay"]

CONTENT = bytes(range(256)) * 200
GROWTH_BYTES_MAX = 150 * 2**20
FLOWS = 8


def resident_bytes():
    statm = Path("/proc/self/statm")
    return int(statm.read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") if statm.exists() else 0


def valid_requests(author):
    root = blake3(CONTENT).digest()
    pieces = [Piece(root, 0, len(CONTENT)), Piece(root, 0, 64, is_outboard=True)]
    return {
        MESSAGES: pb.MessagesQuestion.FromString(MessagesRequest(NETWORK, author, ("plant.>",), "PLANT").to_bytes()),
        OBJECTS: pb.ObjectsQuestion.FromString(ObjectsQuestion(NETWORK, author, "out").to_bytes()),
        BYTES: pb.BytesQuestion.FromString(BytesQuestion(NETWORK, author, "out", pieces).to_bytes()),
    }


def hostile_request(rng, author):
    command, message = rng.choice(list(valid_requests(author).items()))
    if command == MESSAGES:
        message.flow = rng.randbytes(1)
        tokens = ("plant", "plant", "a", "*", ">", "$JS", '"', "x" * 500)
        filters = [".".join(rng.choices(tokens, k=rng.randint(1, 3))) for _ in range(rng.choice((0, 1, 3)))]
        message.filters[rng.randrange(2) :] = filters
    hostile.mutate_message(rng, message, share=rng.choice((0, 0.1, 0.3)))
    if command != BYTES:
        message.wait_ms %= 50  # requests that wait for long are the subject of test_admission.py
    payload = hostile.blob(rng) if rng.random() < 0.05 else message.SerializeToString()
    if rng.random() < 0.2:
        command = rng.choice((MESSAGES, OBJECTS, BYTES, "bridge.author", "bridge.other", "rmb.version", "rmb.direct"))
    return command, payload


@pytest.mark.slow
async def test_hostile_requests_disturb_neither_the_bridge_nor_another_reader(tmp_path, relay, monkeypatch):
    monkeypatch.setattr(message_server, "ALL_FLOWS_MAX", FLOWS)
    async with (
        nats_server(tmp_path / "nats") as nats,
        connected(NatsLogin((nats.url,))) as connection,
        s3_server(tmp_path / "s3") as s3,
        s3_store(s3, "out") as store,
        DirectClient(new_secret(), [relay.url], register=True) as attacker,
        DirectClient(new_secret(), [relay.url], register=True) as honest,
    ):
        await make_stream(connection, "PLANT", "plant.>")
        await connection.request("plant.a", b"1")
        await store.put("out", "a", CONTENT)
        settings = BridgeSettings(
            nats=NatsLogin((nats.url,)), relays=(relay.url,), register=True, data=tmp_path / "data",
            publish=(Publication("plant.>", "PLANT", None),),
            buckets=BucketSettings(login_of(s3), publish=(BucketPublication("out", None),)),
        )  # fmt: skip
        async with running(settings, 1) as bridge:
            await until(lambda: [one["objects"] for one in bridge.status()["buckets"]["published"]] == [1])
            await until(lambda: bridge.status()["relay"] and not bridge.status()["nats"])

            async def ask(client, command, payload):
                return (
                    await client._endpoint.ask(bridge.twin.id, command, payload, session="bridge", timeout_s=60)
                ).payload

            async def attack(command, payload):
                with suppress(ErrorAnswer):
                    await ask(attacker, command, payload)

            flow = MessagesRequest(NETWORK, bridge.author, ("plant.>",), "PLANT", flow=b"honest")
            assert Reply.from_bytes(await ask(honest, MESSAGES, flow.to_bytes())).through == 1
            valid, before = valid_requests(bridge.author), resident_bytes()
            for sequence, rng in enumerate(hostile.rounds(4), 2):
                waiting = asyncio.create_task(ask(honest, MESSAGES, replace(flow, wait_s=50).to_bytes()))
                requests = hostile.disordered(rng, [hostile_request(rng, bridge.author) for _ in range(25)])
                await asyncio.gather(*(attack(*request) for request in requests))
                assert bridge.status()["published"][0]["last_error"] == ""

                await connection.request("plant.a", b"more")
                reply = Reply.from_bytes(await waiting)
                assert (len(reply.records), reply.through) == (1, sequence)
                assert ObjectsReply.from_bytes(await ask(honest, OBJECTS, valid[OBJECTS].SerializeToString())).changes
                assert read_bytes_answer(await ask(honest, BYTES, valid[BYTES].SerializeToString()))[0] == CONTENT
                assert "PeerSideFailure" not in bridge._carrier._endpoint.counts
                assert (await connection.api("STREAM.INFO.PLANT"))["state"]["consumer_count"] <= FLOWS
                assert resident_bytes() - before < GROWTH_BYTES_MAX
                await connection.api("STREAM.PURGE.PLANT", {"keep": 5})
