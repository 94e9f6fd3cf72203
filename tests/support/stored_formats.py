"""What the programs of a release leave in their stores, as JSON:

    python -m tests.support.stored_formats tests/vectors/stored_2.json

It runs a relay and two gateways, kills them while they hold one entry of each kind, and writes every key into the file.
Run it with a release whose format differs from that of the last file (docs/reference/stored-formats.md).
"""

import asyncio
import base64
import json
import re
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from redis.asyncio import Redis

from rmb_peer import __version__
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.queues.keys import LEASES, lease_list
from tests.support.programs import RelayProgram, site

SECRETS = {"a": "0x" + "11" * 32, "b": "0x" + "22" * 32}
EXP_S = 30
LARGE_BYTES = 3_000_000


def _text(value: bytes) -> str:
    return value.decode("latin-1")


def _bytes(text: str) -> bytes:
    return text.encode("latin-1")


async def dump(store: Any) -> dict[str, Any]:
    """Every key with its type, the rest of its time, and its value; bytes as Latin-1."""
    content = {}
    for key in sorted(await store.keys("*")):
        kind = _text(await store.type(key))
        match kind:
            case "string":
                value: Any = _text(await store.get(key))
            case "list":
                value = [_text(entry) for entry in await store.lrange(key, 0, -1)]
            case "set":
                value = sorted(_text(member) for member in await store.smembers(key))
            case "hash":
                value = {_text(field): _text(text) for field, text in (await store.hgetall(key)).items()}
            case "zset":
                value = {_text(member): score for member, score in await store.zrange(key, 0, -1, withscores=True)}
            case "stream":
                value = [
                    [_text(number), {_text(field): _text(text) for field, text in fields.items()}]
                    for number, fields in await store.xrange(key)
                ]
            case _:
                raise AssertionError(f"{key} is a {kind}")
        content[_text(key)] = {"type": kind, "ttl_ms": max(await store.pttl(key), 0), "value": value}
    return content


async def restore(store: Any, content: dict[str, Any]) -> None:
    """Put every key back."""
    for name, entry in content.items():
        key, value = _bytes(name), entry["value"]
        match entry["type"]:
            case "string":
                await store.set(key, _bytes(value))
            case "list":
                await store.rpush(key, *map(_bytes, value))
            case "set":
                await store.sadd(key, *map(_bytes, value))
            case "hash":
                await store.hset(key, mapping={_bytes(field): _bytes(text) for field, text in value.items()})
            case "zset":
                await store.zadd(key, {_bytes(member): score for member, score in value.items()})
            case "stream":
                for number, fields in value:
                    await store.xadd(key, {_bytes(field): _bytes(text) for field, text in fields.items()}, number)
        if entry["ttl_ms"]:
            await store.pexpire(key, entry["ttl_ms"])


async def _leave_behind(folder: Path) -> dict[str, Any]:
    relay = RelayProgram(folder / "relay")
    await relay.start()
    async with (
        site(folder / "a", [relay.url], secret=SECRETS["a"]) as a,
        site(folder / "b", [relay.url], secret=SECRETS["b"]) as b,
    ):

        async def ask(ref: str, *twins: int, **changes: Any) -> None:
            await a.push(*twins, ref=ref, ret=f"ret.{ref}", cmd=f"test.{ref}", exp=EXP_S, **changes)

        b.serve("test.answered")
        await ask("answered", b.twin)
        await a.pop("ret.answered")
        await ask("queued", b.twin)
        await ask("leased", b.twin)
        lease = lease_list("dead-worker", "1", "test.leased")
        await a.redis.lpush("msgbus.system.reply", "no JSON")  # becomes a dead letter
        while await b.redis.exists("msgbus.test.queued", "msgbus.test.leased") < 2:
            await asyncio.sleep(0.05)  # polls real processes
        await b.stop_serving()
        await b.gateway.kill()
        await b.redis.sadd(LEASES, lease)
        assert await b.redis.blmove("msgbus.test.leased", lease, 10, "RIGHT", "LEFT")
        await ask("stored", b.twin)
        await ask("several", b.twin, a.twin)
        await asyncio.sleep(2)  # so that they are in the mailbox, and the journal is written
        await relay.kill()
        await ask("unsent", b.twin)
        await ask("large", b.twin, dat=base64.b64encode(bytes(LARGE_BYTES)).decode())
        await asyncio.sleep(2)
        await a.gateway.kill()
        stores = {"a": await dump(a.redis), "b": await dump(b.redis)}
        twins = {"a": a.twin, "b": b.twin}
    server = await EmbeddedValkey.start(folder / "relay", port=0)
    client = Redis.from_url(server.url)
    stores["relay"] = await dump(client)
    await client.aclose()
    await server.stop()
    return {"origin": f"rmb-peer {__version__}; zeros cut", "secrets": SECRETS, "twins": twins, "stores": stores}


def main(file: str) -> None:
    """Run everything and write the file."""
    with TemporaryDirectory() as folder:
        left = asyncio.run(_leave_behind(Path(folder)))
    text = re.sub("A{100,}", "AAAA", json.dumps(left, indent=1))  # the large payload: only its form matters
    Path(file).write_text(text + "\n")


if __name__ == "__main__":
    main(sys.argv[1])
