"""Objects between two programs with configurations of rhio, over a direct link."""

import random

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges.core.sidecars import meta_key
from tests.support.bridge_programs import SEEDS, program, says
from tests.support.bucket_clusters import clusters
from tests.support.s3 import contents, s3_server, s3_store
from tests.support.waiting import until

SIZE = 30 << 20


def configure(folder, server, entries):
    folder.mkdir()
    login = f"{{access_key: embedded, secret_key: {server.secret_key}}}"
    s3 = f"s3: {{endpoint: '{server.url}', region: eu, credentials: {login}, watcher_poll_interval_millis: 200}}"
    (folder / "config.yaml").write_text(f"bind_port: 0\n{s3}\n{entries}\n")


@pytest.mark.long_simulation
async def test_rhio_brings_an_object_although_both_are_killed(tmp_path):
    """Each of them once, in the middle; the object is there as a whole or not at all."""
    author = SigningKey(bytes.fromhex(SEEDS[0])).verify_key.encode().hex()
    content = random.Random(3).randbytes(SIZE)
    async with s3_server(tmp_path / "s3") as server, s3_store(server, "out", "into") as store:
        configure(tmp_path / "a", server, "readers: '*'\npublish: {s3_buckets: [out]}")
        (tmp_path / "a" / "private.key").write_text(SEEDS[0])
        words = ("rmb_peer.commands.rhio", "-b", "0")
        async with program(*words, "-p", "9102", cwd=tmp_path / "a") as first:
            await says(first, "bridge runs")
            wanted = f"subscribe: {{s3_buckets: [{{remote_bucket: out, local_bucket: into, public_key: {author}}}]}}"
            nodes = f"nodes: [{{public_key: {author}, endpoints: ['localhost:9102']}}]"
            configure(tmp_path / "b", server, f"{wanted}\n{nodes}")
            (tmp_path / "b" / "private.key").write_text(SEEDS[1])
            async with program(*words, cwd=tmp_path / "b") as second:
                await says(second, "bridge runs")
                await store.put("out", "k", content)

                async def is_on_its_way():
                    return await store.uploads("into", "k") != []

                await until(is_on_its_way)
                second.kill()
                await second.wait()
            first.kill()
            await first.wait()
        assert await contents(store, "into") == {}
        async with program(*words, "-p", "9102", cwd=tmp_path / "a"), program(*words, cwd=tmp_path / "b"):

            async def is_there():
                return await contents(store, "into") == {"k": content}

            await until(is_there)


@pytest.mark.long_simulation
async def test_sync_ends_when_all_is_done(tmp_path):
    """As a program: objects with their sidecars the first time, a deletion the second."""
    async with clusters(tmp_path, "out") as (a, b):
        wanted = {"small": b"1", "large": random.Random(4).randbytes(1 << 20)}
        for key, content in wanted.items():
            await a.store.put("out", key, content)
        a.configure("out")
        b.configure("out")
        await a.start()
        for _ in range(2):
            await a.until("out", lambda one: one["objects"] == len(wanted))
            words = "rmb_peer", "bridge", "sync", "--config", "gateway.toml", "--relay-bytes", "1KiB"
            async with program(*words, cwd=b.side.folder) as process:
                _, said = await process.communicate()
                assert process.returncode == 0, said
            assert await contents(b.store, "out") == wanted
            await b.store.head("out", meta_key("small"))
            await a.store.delete("out", wanted.popitem()[0])
