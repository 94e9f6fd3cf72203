"""Pins survive a Redis that loses them while the gateway is down."""

import asyncio

import pytest

from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity.state_pins import state_pin_file
from rmb_peer.registry.known_twins import KNOWN_TWINS
from rmb_peer.registry.pin_copy import PinCopy
from rmb_peer.registry.pin_file import SAVES, PinFile
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.services import emptied
from tests.support.waiting import until


@pytest.fixture
async def redis(store_of_worker):
    async with emptied(store_of_worker) as client:
        yield client


def gateway(redis, file):
    return PinFile(file, redis.execute_command).following()


@pytest.fixture
async def file(redis, tmp_path):
    """A gateway has pinned two twins, and was killed."""
    path = tmp_path / "gateway.pins.json"
    copy = PinCopy()
    async with gateway(redis, path) as on_write:
        for twin in ("7", "8"):
            await copy._table(redis.execute_command, KNOWN_TWINS, on_write).put(twin, "first")
            await until(lambda twin=twin: path.exists() and f'"{twin}"' in path.read_text())
    return path


async def test_lost_pins_are_put_back_beside_newer_ones(redis, file):
    await redis.flushdb()
    await redis.hset(KNOWN_TWINS, "8", "accepted")
    async with gateway(redis, file):
        assert await redis.hgetall(KNOWN_TWINS) == {b"7": b"first", b"8": b"accepted"}


async def test_a_restored_backup_gets_the_later_pins(redis, file):
    await redis.hdel(KNOWN_TWINS, "8")
    await redis.decr(SAVES)
    async with gateway(redis, file):
        assert await redis.hlen(KNOWN_TWINS) == 2


async def test_pins_that_the_operator_has_removed_stay_removed(redis, file):
    await redis.delete(KNOWN_TWINS)
    for _ in range(2):
        async with gateway(redis, file):
            assert not await redis.exists(KNOWN_TWINS)
        await redis.flushdb()


@pytest.mark.parametrize("content", ["", "[]", '{"saves": 1, "tables": {}}'])
async def test_a_damaged_file_is_reported_and_replaced(redis, file, content, caplog):
    file.write_text(content)
    async with gateway(redis, file):
        assert "the saved pins are unusable" in caplog.text
    assert '"first"' in file.read_text()


async def test_the_note_of_a_closed_gateway_is_saved_until_it_opens(redis, file):
    for before, text in (("", "*"), ("*", ""), ("", "")):
        async with (pins := PinFile(file, redis.execute_command)).following():
            assert pins.closed == before
            pins.keep_closed(text)
        await redis.flushdb()


def state_file(account=b"a", **settings):
    return state_pin_file(GatewayConfig(**{"relay": ("wss://relay.example.org",)} | settings), account)


def test_each_key_and_registry_has_its_own_state_file_but_a_trial_has_none(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert state_file(relay=("ws://localhost:8080", "ws://127.0.0.1:9", "ws://[::1]:9")) is None
    assert not list(tmp_path.iterdir())
    others = {"account": b"b"}, {"relay": ("wss://other.example.org",)}, {"substrate": ("wss://chain.example.org",)}
    assert len({state_file(), state_file(), *(state_file(**other) for other in others)}) == 4
    assert state_file().is_relative_to(tmp_path)
    state_file().touch()
    assert state_file(relay=("wss://added.example.org", "wss://relay.example.org")) == state_file()


@pytest.mark.parametrize("state", ["/dev/null/state", "relative"])
def test_a_user_without_a_usable_home_has_no_state_file(tmp_path, monkeypatch, state):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", state)
    assert state_file() is None


async def test_repeated_cancellation_does_not_cut_the_last_save(redis, file, monkeypatch):
    monkeypatch.setattr("rmb_peer.runtime.concurrency.tasks.AGAIN_S", 0)
    monkeypatch.setattr("rmb_peer.registry.pin_file._LAST_SAVE_S_MAX", 60)
    pinned = asyncio.Event()

    async def run():
        async with gateway(redis, file):
            await redis.hset(KNOWN_TWINS, "9", "last")
            pinned.set()
            await asyncio.Event().wait()

    running = asyncio.create_task(run())
    await pinned.wait()
    await end_tasks([running])
    assert '"last"' in file.read_text()
