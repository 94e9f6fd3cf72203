"""The client that follows a registry's deleted and suspended twins."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from aiohttp import web

from rmb_peer.registry import change_feed
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.hosted_registry import scripted_host
from tests.support.waiting import until

DOWN = 503, {"error": "down"}


def entry(twin_id, state):
    return {"id": twin_id, "account": f"{twin_id:064x}", "state": state}


def whole_set(*entries):
    return 200, {"excluded": list(entries), "next": None}


def page(*entries, feed="a"):
    return 200, {"feed": feed, "next": 1, "twins": [], "excluded": list(entries)}


def states(cache):
    return {twin_id: one.state for twin_id, one in cache.exclusions.current.items()}


@asynccontextmanager
async def following(url, folder=None, poll_s=0.005):
    cache = CachedRegistry(RelayHostedRegistry(url, poll_s=poll_s))
    if folder is not None:
        cache.remember(KnownTwins.in_folder(folder))
    await cache.load_exclusions()
    task = asyncio.create_task(cache.follow())
    try:
        yield cache
    finally:
        await end_tasks([task])
        await cache.close()


async def test_the_whole_set_is_read_in_pages_before_the_start():
    async def excluded(request):
        if request.query["after"] == "0":
            return web.json_response({"excluded": [entry(3, "deleted")], "next": 3})
        return web.json_response({"excluded": [entry(5, "suspended"), entry(6, "a later state")], "next": None})

    async with scripted_host() as (host, url):
        host.answers["GET /excluded"] = excluded
        async with following(url) as cache:
            assert states(cache) == {3: "deleted", 5: "suspended", 6: "suspended"}


async def test_changes_arrive_on_the_feed_and_a_new_feed_replaces_the_set():
    async with scripted_host() as (host, url):
        host.answers |= {"GET /excluded": whole_set(entry(3, "suspended")), "GET /changes": page()}
        async with following(url) as cache:
            told = []
            cache.exclusions.listeners.append(told.append)
            host.answers["GET /changes"] = page(entry(3, "active"), entry(4, "deleted"))
            await until(lambda: host.asked.count("GET /changes") > 3)
            assert (states(cache), told, host.asked.count("GET /excluded")) == ({4: "deleted"}, [3, 4], 2)
            host.answers |= {"GET /excluded": whole_set(entry(9, "deleted")), "GET /changes": page(feed="b")}
            await until(lambda: states(cache) == {9: "deleted"})


@pytest.mark.slow
async def test_the_set_survives_a_restart_during_an_outage_and_is_read_again_after_it(tmp_path):
    async with scripted_host() as (host, url):
        host.answers["GET /excluded"] = whole_set(entry(3, "deleted"), entry(4, "suspended"))
        async with following(url, tmp_path):
            host.answers |= {"GET /excluded": DOWN, "GET /changes": DOWN}
        async with following(url, tmp_path) as cache:
            assert states(cache) == {3: "deleted", 4: "suspended"}
            host.answers |= {"GET /excluded": whole_set(entry(3, "deleted")), "GET /changes": page()}
            host.asked.clear()
            await until(lambda: host.asked.count("GET /changes") > 2)
            host.answers |= {"GET /excluded": DOWN, "GET /changes": DOWN}
        async with following(url, tmp_path) as cache:
            assert states(cache) == {3: "deleted"}


async def test_a_client_that_polls_rarely_asks_sooner_once_an_exclusion_has_affected_a_message(monkeypatch):
    monkeypatch.setattr(change_feed, "DOUBT_PAUSE_S", 0.001)
    async with scripted_host() as (host, url):
        host.answers |= {"GET /excluded": whole_set(entry(3, "suspended")), "GET /changes": page(entry(3, "active"))}
        async with following(url, poll_s=3600) as cache:
            cache.exclusions.in_doubt.set()
            await until(lambda: not states(cache))


async def test_the_404_of_a_proxy_ends_no_exclusion():
    async with scripted_host() as (host, url):
        host.answers["GET /excluded"] = whole_set(entry(3, "deleted"))
        async with following(url) as cache:
            host.answers["GET /excluded"] = 404, {"message": "no route"}
            await cache.load_exclusions()
            assert states(cache) == {3: "deleted"}


async def test_the_feed_cannot_grow_the_set_without_limit(monkeypatch):
    monkeypatch.setattr(change_feed, "EXCLUDED_MAX", 3)

    async def flood(request):
        return web.json_response(page(entry(len(host.asked), "deleted"))[1])

    async with scripted_host() as (host, url):
        host.answers |= {"GET /excluded": whole_set(), "GET /changes": flood}
        async with following(url, poll_s=0.001) as cache:
            await until(lambda: host.asked.count("GET /changes") > 7)
            assert len(states(cache)) <= 3


@pytest.mark.parametrize(("status", "longest_s"), [(503, change_feed.POLL_S), (429, change_feed.POLL_S_MAX)])
async def test_a_registry_that_is_down_is_polled_every_few_seconds(monkeypatch, status, longest_s):
    pauses = []

    async def sleep(seconds):
        pauses.append(seconds)

    clockless = SimpleNamespace(sleep=sleep, get_running_loop=asyncio.get_running_loop)
    monkeypatch.setattr(change_feed, "asyncio", clockless)
    async with scripted_host() as (host, url):
        host.answers["GET /changes"] = status, {"error": "not now"}
        async with following(url, poll_s=change_feed.POLL_S):
            await until(lambda: len(pauses) > 8)
    assert longest_s / 2 <= max(pauses) <= longest_s


@pytest.mark.parametrize(
    "body",
    [
        {"excluded": [{"id": 0, "account": "", "state": "deleted"}], "next": None},
        {"excluded": [{"id": 3, "account": "no hex", "state": "deleted"}], "next": None},
        {"excluded": [{"id": 3, "account": "ab" * 33, "state": "deleted"}], "next": None},
        {"excluded": [entry(3, "deleted")], "next": 3},  # never ends
        [],
    ],
)
async def test_a_malformed_set_is_an_error(body):
    async with scripted_host() as (host, url):
        host.answers["GET /excluded"] = 200, body
        registry = RelayHostedRegistry(url)
        with pytest.raises(RegistryUnavailable, match=r"deleted (and|or) suspended"):
            await registry.excluded()
        await registry.close()
