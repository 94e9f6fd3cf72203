"""Mistakes in a choice of relays: one relay twice, or relays with different registries."""

import asyncio
from contextlib import AsyncExitStack
from typing import Any

import pytest

from rmb_peer.gateway.monitoring import relay_comparison
from rmb_peer.gateway.monitoring.relay_comparison import (
    ONE_RELAY,
    TWO_REGISTRIES,
    ServerIdentity,
    compare_relays,
    complaint,
)
from tests.support.hosted_registry import ScriptedHost, scripted_host
from tests.support.waiting import PATIENCE_S


def _relay(host: ScriptedHost, key: str, feed: str, registry: str | None = "/registry/v1") -> None:
    host.answers["GET /.well-known/rmb"] = (200, {"relay_key": key, "registry": registry})
    host.answers["GET /changes"] = (200, {"feed": feed, "next": 0, "twins": []})


def _said(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [line.getMessage() for line in caplog.records if line.name == "rmb.gateway"]


@pytest.mark.parametrize(
    ("second", "says"),
    [
        (("k1", "f1"), [ONE_RELAY]),
        (("k2", "f2"), [TWO_REGISTRIES]),
        (("k2", "f1"), []),
        (("k2", "f2", None), []),  # it uses a file, or a chain
    ],
)
async def test_two_relays(second: Any, says: list[str], caplog: pytest.LogCaptureFixture) -> None:
    """Each mistake is said once, with both URLs."""
    async with scripted_host() as (one, one_url), scripted_host() as (other, other_url):
        _relay(one, "k1", "f1")
        _relay(other, *second)
        urls = [url.replace("http:", "ws:") for url in (one_url, other_url)]
        async with asyncio.timeout(PATIENCE_S):
            await compare_relays(urls, None)
        assert _said(caplog) == says
        for line in caplog.records:
            fields = line.__dict__["fields"]
            assert sorted((fields["one"], fields["other"])) == sorted(urls)


async def test_a_registry_that_the_relay_does_not_use(caplog: pytest.LogCaptureFixture) -> None:
    """Also when the relay answers later only."""
    async with AsyncExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(relay_comparison, "RETRY_S_FIRST", 0.01)
        relay, relay_url = await stack.enter_async_context(scripted_host())
        registry, registry_url = await stack.enter_async_context(scripted_host())
        _relay(registry, "k1", "f1")
        relay.answers["GET /.well-known/rmb"] = (503, {})
        comparing = asyncio.create_task(compare_relays([relay_url.replace("http:", "ws:")], registry_url))
        async with asyncio.timeout(PATIENCE_S):
            while len(relay.asked) < 2:
                await asyncio.sleep(0.001)
            _relay(relay, "k2", "f2")
            await comparing
        assert _said(caplog) == [TWO_REGISTRIES]


async def test_relays_of_other_makes_are_left_alone(caplog: pytest.LogCaptureFixture) -> None:
    """They say nothing about themselves."""
    async with scripted_host() as (_, url):
        await compare_relays([url.replace("http:", "ws:")] * 2, None)
        await compare_relays([url.replace("http:", "ws:")], "file:twins.toml")
    assert _said(caplog) == []


def test_the_relays_of_one_network_may_have_different_feeds():
    one = ServerIdentity("wss://a", "key a", "feed a", "acme")
    assert complaint(one, ServerIdentity("wss://b", "key b", "feed b", "acme")) is None
    assert complaint(one, ServerIdentity("https://b", None, "feed b")) is None
    assert complaint(one, ServerIdentity("wss://b", "key b", "feed b", "globex")) == TWO_REGISTRIES
    assert complaint(one, ServerIdentity("wss://b", "key b", "feed b")) == TWO_REGISTRIES
