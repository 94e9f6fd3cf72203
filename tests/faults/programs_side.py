"""What the local programs do: push numbered requests, serve them, collect answers.

Each step is one script, so that it happens in the store or not at all, however the connection ends; repeating a push
does nothing. What was seen and what was answered stays in the store, and is read once, at the end.
"""

import asyncio
import base64
import json
import random
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any

from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import RedisError

PLAIN, LEASED = "faults.plain", "faults.leased"
RETURNS = "faults-ret"
PUSHED, SEEN, ANSWERS = "faults-pushed", "faults-seen", "faults-answers"
FULL = "full"
EXPIRES_S = 1800
BATCH = 100
LARGE_BYTES = {13: 30_000, 14: 65_536, 15: 65_536, 40: 300_000, 77: 1_100_000}
"""By the number of a request modulo 101: each of these sizes takes a way of its own through store and link."""

OPTIONS = ("compress", "unordered")
OPTION_SHARE = 0.5
"""The share of requests that set each option, independently of the other."""

_PUSH = """
for i = 1, #ARGV, 2 do
  if redis.call('SADD', KEYS[1], ARGV[i]) == 1 then redis.call('LPUSH', KEYS[2], ARGV[i + 1]) end
end
"""

_SERVE = """
local served = 0
for _ = 1, tonumber(ARGV[1]) do
  local item = redis.call('RPOP', KEYS[1])
  if not item then break end
  local request = cjson.decode(item)
  redis.call('LPUSH', KEYS[2], request.dat)
  redis.call('LPUSH', KEYS[3], cjson.encode({ver = 1, ref = request.ref, dat = request.dat, dst = request.src,
    shm = 'text/plain', now = tonumber(ARGV[2]), err = cjson.null}))
  served = served + 1
end
return served
"""

_COLLECT = """
local count = 0
for _ = 1, tonumber(ARGV[1]) do
  if not redis.call('LMOVE', KEYS[1], KEYS[2], 'RIGHT', 'LEFT') then break end
  count = count + 1
end
return count
"""

# KEYS: the last step, and its result. ARGV: step, pairs of list and value to push, entries to pop by list.
# A full Redis rejects only a script's first write. The step then pops, as a program can, but does not push.
_STEP = """
if tonumber(redis.call('GET', KEYS[1]) or -1) < tonumber(ARGV[1]) then
  local is_full = redis.pcall('SET', KEYS[1], ARGV[1]).err
  redis.call('DEL', KEYS[2])
  if is_full then
    redis.call('SET', KEYS[1], ARGV[1])
    redis.call('RPUSH', KEYS[2], 'full', '{}')
  else
    for _, push in ipairs(cjson.decode(ARGV[2])) do redis.call('LPUSH', push[1], push[2]) end
  end
  for list, most in pairs(cjson.decode(ARGV[3])) do
    for _, item in ipairs(redis.call('RPOP', list, most) or {}) do redis.call('RPUSH', KEYS[2], list, item) end
  end
end
return redis.call('LRANGE', KEYS[2], 0, -1)
"""


def payload_of(key: str) -> bytes:
    """The payload of the request with this key. Large ones take turns to compress not at all, to half, and to 1 %."""
    turn, place = divmod(int(key.rpartition(":")[2]), 101)
    size_bytes = LARGE_BYTES.get(place, 0)
    data = random.Random(key).randbytes(size_bytes)
    if turn % 3 == 1:
        data = data.hex().encode()
    elif turn % 3 == 2:
        data = data[:200] * (size_bytes // 200 + 1)
    return f"{key} ".encode() + data[:size_bytes]


def options_of(key: str, seed: int) -> list[str]:
    """The options that the request with this key sets in a campaign with this seed."""
    choices = random.Random(f"{seed} options {key}")
    return [name for name in OPTIONS if choices.random() < OPTION_SHARE]


def key_of(dat: str | bytes | None) -> str:
    """The request whose payload this is, to the last byte; else empty."""
    payload = base64.b64decode(dat or "")
    found = re.match(rb"([\w-]+:\d+) ", payload)
    return found[1].decode() if found and payload == payload_of(found[1].decode()) else ""


def request(key: str, receiver: int, expires_s: int, now_s: int, options: Iterable[str] = ()) -> str:
    """The request with this key; every second one is for the service with leases."""
    fields = {
        "ver": 1,
        "ref": key,
        "cmd": LEASED if int(key.rpartition(":")[2]) % 2 else PLAIN,
        "exp": expires_s,
        "dat": base64.b64encode(payload_of(key)).decode(),
        "dst": [receiver],
        "ret": RETURNS,
        "now": now_s,
    }
    return json.dumps(fields | dict.fromkeys(options, True))


def response_to(request: Mapping[str, Any]) -> dict[str, Any]:
    """The response that repeats the request's payload."""
    fields = {"ver": 1, "ref": request["ref"], "dat": request["dat"], "dst": request["src"], "shm": "text/plain"}
    return fields | {"now": int(time.time()), "err": None}


async def exchange(
    redis: Any, program: str, step: int, pushes: Sequence[tuple[str, str]], pops: Mapping[str, int]
) -> list[tuple[str, dict[str, Any]]]:
    """Push and pop in one script, and return the popped entries with the names of their lists.

    Repeating a step only returns its result again, so a broken connection loses and repeats nothing. If Redis is
    full, nothing is pushed, and the first entry has the name `FULL`.
    """
    words = (_STEP, 2, f"{program}-step", f"{program}-read", step, json.dumps(pushes), json.dumps(pops))
    read = await until_done(lambda: redis.eval(*words))
    return [(name.decode(), json.loads(item)) for name, item in zip(read[::2], read[1::2], strict=True)]


async def until_done(attempt: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat a Redis call until the server responds."""
    while True:
        try:
            return await attempt()
        except (RedisError, OSError):
            await asyncio.sleep(0.05)  # killed or loading its data: it is back in a moment


def connect(port: int) -> Any:
    """A client without retries or timeouts of its own."""
    return Redis.from_url(url_of(port), retry=Retry(NoBackoff(), 0), socket_timeout=None)


def url_of(port: int) -> str:
    """The URL of a Redis on loopback."""
    return f"redis://127.0.0.1:{port}"


class ProgramsSide:
    """The local programs of one site. Calls wait out a store that is away.

    Attributes:
        pushed: how many requests so far.
        answered: how many messages came back so far.
    """

    def __init__(self, name: str, redis: Any, seed: int) -> None:
        self.name = name
        self._seed = seed
        self.pushed = 0
        self.answered = 0
        self._redis = redis

    async def ready(self) -> None:
        """Wait until the store answers."""
        await until_done(self._redis.ping)

    async def push(self, numbers: range, receiver: int) -> None:
        """Push requests, every second one for a service with leases."""
        words: list[str] = []
        for number in numbers:
            key = f"{self.name}:{number}"
            words += (key, request(key, receiver, EXPIRES_S, int(time.time()), options_of(key, self._seed)))
        await until_done(lambda: self._redis.eval(_PUSH, 2, PUSHED, "msgbus.system.local", *words))
        self.pushed += len(numbers)

    async def serve_and_collect(self) -> None:
        """Serve the plain command and gather what comes back, until cancelled."""
        served = ("msgbus." + PLAIN, SEEN, "msgbus.system.reply")
        while True:
            count = await until_done(lambda: self._redis.eval(_SERVE, 3, *served, BATCH, int(time.time())))
            came = await until_done(lambda: self._redis.eval(_COLLECT, 2, RETURNS, ANSWERS, BATCH))
            if came:
                self.answered = await until_done(lambda: self._redis.llen(ANSWERS))
            if not count and not came:
                await asyncio.sleep(0.02)  # both lists were empty: a poll, as scripts cannot wait

    async def seen(self) -> list[str]:
        """What the plain service was given, a name for each delivery."""
        return [key_of(item) for item in await self._all(SEEN)]

    async def answers(self) -> list[dict[str, Any]]:
        """What came back, with the key of each payload as `dat`."""
        return [fields | {"dat": key_of(fields["dat"])} for fields in map(json.loads, await self._all(ANSWERS))]

    async def left_over(self) -> dict[str, int]:
        """What should be empty at the end."""
        names = ("rmb:outbox", "msgbus.system.local", "msgbus.system.reply", "msgbus." + PLAIN, "msgbus." + LEASED)
        counts = {}
        for name in names:
            call = self._redis.xlen if name == "rmb:outbox" else self._redis.llen
            counts[name] = await until_done(lambda call=call, name=name: call(name))
        counts["rmb:outbox:large:*"] = len(await until_done(lambda: self._redis.keys("rmb:outbox:large:*")))
        return {name: count for name, count in counts.items() if count}

    async def close(self) -> None:
        await self._redis.aclose()

    async def _all(self, name: str) -> list[bytes]:
        items: list[bytes] = await until_done(lambda: self._redis.lrange(name, 0, -1))
        return items
