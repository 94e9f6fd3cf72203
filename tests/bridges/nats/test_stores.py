"""Object metadata from an author frees only chunks that the author replaced, within the subscription."""

import json

import pytest
from nats.protocol.command import hpub_cmd

from rmb_peer.bridges.core.headers import serialize
from rmb_peer.bridges.core.records import Record, headers_at_target
from rmb_peer.bridges.core.stores import ROLLUP, control_headers
from rmb_peer.bridges.nats import stores
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.scan import scan
from rmb_peer.bridges.nats.stores import free_replaced
from rmb_peer.bridges.nats.stream import subject_counts
from tests.support.nats import connected, make_stream, nats_server

CONFIG = {"allow_rollup_hdrs": True}


async def store(connection, sequence, name, nuid, author=1, filter_="$O.b.>"):
    subject, payload = f"$O.b.M.{name}", json.dumps({"nuid": nuid}).encode()
    record = Record("n", bytes([author]) * 32, "O", 1, sequence, sequence, subject, ((ROLLUP, b"sub"),), payload)
    await free_replaced(connection, "O", CONFIG, filter_, subject, record, [bytes([3]) * 32])
    headers = control_headers(subject, record.headers, CONFIG) + headers_at_target(record, bytes(64))
    await (await connection.client()).write(hpub_cmd(subject, "", serialize(headers), payload))
    await connection.request("$O.barrier", b"")


@pytest.mark.slow
async def test_replacements_read_each_metadata_message_once(tmp_path, monkeypatch):
    read = []

    async def counting(*arguments, **options):
        async for message in scan(*arguments, **options):
            read.append(message.sequence)
            yield message

    monkeypatch.setattr(stores, "scan", counting)
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "O", "$O.>", **CONFIG)
        for sequence, name in enumerate([*range(30), *range(30), 5, 5, 5, 6, 5, 6, 6, 0], 1):
            await connection.request(f"$O.b.C.{sequence}", b"chunk")
            await store(connection, sequence, name, str(sequence))
        assert len(await subject_counts(connection, "O", "$O.b.C.>")) == 30
    assert len(read) == len(set(read)) > 0


async def test_a_rename_is_found_at_a_sequence_that_is_used_again(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        for history in (["ax", "by", "cz", "bn"], ["ax", "bx", "cz", "an"]):
            await make_stream(connection, "O", "$O.>", **CONFIG)
            await connection.request("$O.b.C.x", b"chunk")
            for sequence, (name, nuid) in enumerate(history, 1):
                await store(connection, sequence, name, nuid)
            assert await subject_counts(connection, "O", "$O.b.C.x")
            await connection.api("STREAM.DELETE.O")


async def test_which_chunks_are_freed(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "O", "$O.>", **CONFIG)
        kept = ["foreign", "outside", "renamed", "current", "updated"]
        for nuid in ("replaced", "rotated", *kept):
            await connection.request(f"$O.b.C.{nuid}", b"chunk")
        for arguments in [
            (1, "a", "replaced"), (2, "a", "new"),
            (3, "b", "foreign", 2), (4, "b", "new"),
            (5, "c", "outside"), (6, "c", "new", 1, "$O.b.M.>"),
            (7, "d", "renamed"), (8, "e", "renamed"), (9, "d", "new"),
            (11, "f", "current"), (10, "f", "older"),
            (12, "g", "updated"), (13, "g", "updated"),
            (14, "h", ">"), (15, "h", "new"),
            (16, "i", "rotated", 3), (17, "i", "new"),
        ]:  # fmt: skip
            await store(connection, *arguments)
        state = (await connection.api("STREAM.INFO.O", {"subjects_filter": "$O.b.C.>"}))["state"]
        assert set(state["subjects"]) == {f"$O.b.C.{nuid}" for nuid in kept}
        assert state["consumer_count"] == 0


async def test_no_header_of_an_author_rolls_up_the_stream(tmp_path):
    """Older servers find a header by its text anywhere in the block, also inside another name or a value."""
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "K", "$KV.b.>", **CONFIG)
        await connection.request("$KV.b.local", b"")
        client = await connection.client()
        for sequence, header in enumerate([(ROLLUP, b"all"), (b"My-Nats-Rollup", b"all"), (b"A", b"Nats-Rollup: all")]):
            record = Record("n", bytes(32), "K", 1, sequence, 1, "$KV.b.k", (header,), b"")
            headers = control_headers(record.subject, record.headers, CONFIG) + headers_at_target(record, bytes(64))
            await client.write(hpub_cmd(record.subject, "", serialize(headers), b""))
        await connection.request("$KV.b.last", b"")
        assert (await connection.api("STREAM.INFO.K"))["state"]["messages"] == 5
