"""Buckets in a whole bridge: through a real relay, with real settings."""

import random
import tomllib
from dataclasses import replace

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.health import health, metrics
from rmb_peer.bridges.objects import change_feed
from tests.bridges.test_app import relay, running
from tests.support.s3 import contents, s3_server, s3_store
from tests.support.waiting import until

__all__ = ["relay"]


def settings(relay, server, folder, more):
    return toml_settings.read(tomllib.loads(settings_text(relay, server, folder, more)))


def settings_text(relay, server, folder, more):
    """As a file of a gateway says it."""
    return f"""
        relay = "{relay.url}"
        data = "{folder}"
        [bridge.s3]
        endpoint = "{server.url}"
        access-key = "embedded"
        secret-key = "{server.secret_key}"
        poll-s = 1
        {more}
    """


@pytest.mark.release
async def test_an_object_crosses_a_relay(tmp_path, relay, monkeypatch):
    """Put into a bucket here, it is in a bucket there; health, metrics and status know."""
    async with s3_server(tmp_path / "s3") as server, s3_store(server, "out", "into") as store:
        small, larger = b"small", random.Random(1).randbytes(600_000)
        await store.put("out", "small", small)
        offers = settings(relay, server, tmp_path / "1", '[[bridge.publish.buckets]]\nbucket = "out"\nreaders = "*"')
        async with running(replace(offers, register=True), 1) as author:
            await until(lambda: author.twin is not None)
            wants = settings(
                relay, server, tmp_path / "2",
                f'[[bridge.subscribe.buckets]]\ntwin = {author.twin.id}\nbucket = "out"\nlocal-bucket = "into"'
                "\ntrash-days = 0",
            )  # fmt: skip
            async with running(replace(wants, register=True), 2) as reader:
                entry = lambda: reader.status()["buckets"]["subscribed"][0]  # noqa: E731 - read anew each time
                await until(lambda: reader.status()["buckets"]["subscribed"] and entry()["is_complete"])
                await store.put("out", "larger", larger)
                await until(lambda: entry()["objects"] == 2)
                assert await contents(store, "into") == {"small": small, "larger": larger}
                assert (entry()["percent"], entry()["carrier"]) == (100.0, "relays")
                code, document = health(reader.status())
                assert (code, document["status"], document["msg"]) == (200, "Running", None)
                assert document["stores"]["subscribed"][0]["status"] == "Active"
                assert b'blobs_download_total{local_bucket="into",remote_bucket="out",msg_type="done"} 2' in metrics(
                    reader.status()
                )
                assert health(author.status())[1]["stores"]["published"][0]["bucket"] == "out"
                await until(lambda: author._buckets.server.offers["out"].publisher.news._waiters)
                monkeypatch.setattr(change_feed, "TIMEOUT_S", 1.0)
                author.stop()
                await until(lambda: entry()["last_error"])
                assert "is stopping" in entry()["last_error"]
                await until(lambda: [one["code"] for one in reader.status()["problems"]], equals=["publisher_absent"])


WRONG = {
    '[[bridge.publish.buckets]]\nbucket = "a.b"\n[[bridge.publish.buckets]]\nbucket = "a.b"': "published 2 times",
    '[[bridge.publish.buckets]]\nbucket = "x"': "at least three",
    '[[bridge.publish.buckets]]\nbucket = "own"\n'
    '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "own"': "needs another local bucket",
    '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "aaa"\nlocal-bucket = "ccc"\n'
    '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "bbb"\nlocal-bucket = "ccc"\nprefix = "x/"': "two subscriptions",
    '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "aaa"\n'
    '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "aaa"\nlocal-bucket = "ccc"': "subscribed 2 times",
    '[[bridge.subscribe.buckets]]\nbucket = "aaa"': "name the author",
    '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "aaa"\nlargest = "many"': "a size such as 64MiB",
    '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "aaa"\nlargst = 1': "did you mean largest",
}


@pytest.mark.parametrize("text", WRONG, ids=WRONG.values())
def test_clashes_are_refused(text):
    """With the names of what does not go together."""
    with pytest.raises(BadSetting, match=WRONG[text]):
        toml_settings.read(tomllib.loads(text))
