"""Records that outlive a process: what is kept, for how long, and what a cache does with it during an outage."""

import asyncio
from typing import Any

import pytest

from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import STALE_S, CachedRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.persistent_cache import WRITE_AGAIN_S, PersistentTwinCache, decode_twin, encode_twin
from tests.support.hosted_registry import signer
from tests.support.waiting import until

KEY = bytes([2]) * 33
TWIN = Twin(7, bytes(range(32)), frozenset({"a.test", "b.test:81"}), KEY, 3)


class Store:
    """The two commands that are used, without their expiry."""

    def __init__(self) -> None:
        self.strings: dict[str, bytes] = {}
        self.written: list[str] = []
        self.away = False

    async def call(self, name: str, key: str, *arguments: Any) -> Any:
        """One command."""
        if self.away:
            raise OSError("away")
        if name == "GET":
            return self.strings.get(key)
        record, option, seconds, *condition = arguments
        assert (name, option, seconds) == ("SET", "EX", STALE_S)
        if condition == ["XX"] and key not in self.strings:
            return None
        self.strings[key] = record
        self.written.append(key)
        return b"OK"


class Away(MemoryRegistry):
    """A registry that does not answer, or never comes to an end of it."""

    def __init__(self, *, hangs: bool = False) -> None:
        super().__init__()
        self.hangs = hangs

    async def get(self, twin_id: int) -> Twin | None:
        if self.hangs:
            await asyncio.Event().wait()
        raise RegistryUnavailable("nobody there")


class Clock:
    """Unix seconds."""

    def __init__(self) -> None:
        self.now = 1_700_000_000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def store() -> Store:
    return Store()


@pytest.fixture
def clock() -> Clock:
    return Clock()


def keep(store: Store, clock: Clock, registry: str = "http://r.test") -> PersistentTwinCache:
    return PersistentTwinCache(store.call, str, registry, keep_s=STALE_S, wall_clock=clock)


@pytest.mark.parametrize("hangs", [False, True])
async def test_a_twin_is_known_after_a_restart(store: Store, clock: Clock, hangs: bool) -> None:
    """A new process uses what the one before had heard, whether the registry refuses or hangs; others stay unknown."""
    registry = MemoryRegistry()
    before = CachedRegistry(registry, kept=keep(store, clock))
    twin = await before.put(signer("a"), frozenset({"a.test"}), None)
    assert await before.get(twin.id) == twin
    await before.close()
    now = CachedRegistry(Away(hangs=hangs), kept=keep(store, clock), clock=clock, hurry_s=0.01)
    try:
        assert await asyncio.gather(now.get(twin.id), now.get(twin.id)) == [twin, twin]
        assert now.peek(twin.id) == twin
        if not hangs:
            with pytest.raises(RegistryUnavailable, match="nobody there"):
                await now.get(99)
    finally:
        await now.close()


async def test_a_kept_twin_is_asked_for_again(store: Store, clock: Clock) -> None:
    """It counts only as long as there is no answer."""
    registry = MemoryRegistry()
    first = await registry.put(signer("a"), frozenset({"a.test"}), None)
    kept = keep(store, clock)
    kept.note(first)
    await kept.close()
    second = await registry.put(signer("a"), frozenset({"b.test"}), None)
    cached = CachedRegistry(registry, kept=keep(store, clock))
    assert await cached.get(first.id) == second
    await cached.close()


async def test_what_is_too_old_does_not_count(store: Store, clock: Clock) -> None:
    """Nor what another registry said, or what cannot be read."""
    kept = keep(store, clock)
    kept.note(TWIN)
    await kept.close()
    clock.now += 100
    assert await kept.read(7) == (TWIN, 100)
    assert await keep(store, clock, "http://other.test").read(7) is None
    clock.now += STALE_S - 100
    assert await kept.read(7) is None
    store.strings["7"] = b"{"
    assert await kept.read(7) is None
    store.strings["8"] = encode_twin(TWIN, "http://r.test", clock.now)
    assert await kept.read(8) is None


async def test_it_is_written_when_it_says_something_new(store: Store, clock: Clock) -> None:
    """A change, or an hour; and once more when the store had not taken it."""
    kept = keep(store, clock)
    for seconds, relays, times in (
        (0, "a.test", 1),
        (300, "a.test", 1),
        (0, "b.test", 2),
        (WRITE_AGAIN_S, "b.test", 3),
    ):
        clock.now += seconds
        kept.note(Twin(7, TWIN.account, frozenset({relays}), KEY))
        await kept.close()
        assert len(store.written) == times
    store.away = True
    kept.note(TWIN)
    await kept.close()
    assert await kept.read(7) is None
    store.away = False
    kept.note(TWIN)
    await kept.close()
    assert await kept.read(7) == (TWIN, 0)


def test_a_record_comes_back() -> None:
    """For the same registry; anything else, noise included, is as if there were none."""
    raw = encode_twin(TWIN, "ws://x")
    assert decode_twin(raw, "ws://x") == TWIN
    plain = Twin(7, TWIN.account, frozenset(), None)
    assert decode_twin(encode_twin(plain, "r"), "r") == plain
    changed = (raw[:-1], raw.replace(b"a.test", b"!"), raw.replace(b"7", b"[]", 1))
    for other in (None, b"", b"{}", b"[]", b"\xff", *changed):
        assert decode_twin(other, "ws://x") is None
    assert decode_twin(raw, "ws://y") is None


async def test_a_record_stays_dropped_although_redis_was_away(store: Store, clock: Clock) -> None:
    store.strings["7"] = encode_twin(TWIN, "http://r.test", clock())
    kept = keep(store, clock)
    store.away = True
    kept.drop(7)
    await kept.close()
    store.away = False
    assert await kept.read(7) is None
    await kept.close()
    assert await keep(store, clock).read(7) is None


def test_lists_of_chain_nodes_that_overlap_share_their_records() -> None:
    assert decode_twin(encode_twin(TWIN, "ws://x wss://y"), "wss://y wss://z") == TWIN
    assert decode_twin(encode_twin(TWIN, "guest 01 network:x"), "network:x") is None


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("state", ["slow", "fails", "outage"])
async def test_a_record_of_many_days_serves_only_in_an_outage(store, clock, monkeypatch, state, restarts) -> None:
    registry = MemoryRegistry()
    registry.stale_s = 30 * STALE_S

    def started(keep_s: float) -> CachedRegistry:
        kept = PersistentTwinCache(store.call, str, "chain", keep_s=keep_s, wall_clock=clock)
        return CachedRegistry(registry, kept=kept, clock=clock, hurry_s=0)

    cached = started(STALE_S)
    old = await cached.put(signer("a"), frozenset({"a.test"}), None)
    await until(lambda: cached._kept._writing is None)
    if restarts:
        cached = started(registry.stale_s)
    clock.now += 20 * STALE_S
    new = await registry.put(signer("a"), frozenset({"b.test"}), None)

    async def slow_get(_):
        for _ in range(100):
            await asyncio.sleep(0)
        if state == "fails":
            raise RegistryUnavailable("nobody there")
        return new

    monkeypatch.setattr(registry, "get", slow_get)
    monkeypatch.setattr(registry, "problems", lambda: ["no node responds"] * (state == "outage"))
    assert await cached.get(old.id) == (new if state == "slow" else old)
    await cached.close()
