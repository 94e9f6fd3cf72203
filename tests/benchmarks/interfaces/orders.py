"""The loads of folders, of the list of open orders, and of cancelling."""

import asyncio
import json
import os
import uuid
from pathlib import Path

from tests.benchmarks.interfaces.loads import new_client, new_content, new_file, serve
from tests.benchmarks.interfaces.rig import PEER, Rig, check
from tests.benchmarks.readme_network import CALLER, RECEIVER
from tests.support.waiting import until


async def _inbox(rig: Rig) -> Path:
    (inbox := rig.folder / "inbox").mkdir()
    await serve(rig, "bench.store", "--store", inbox)
    await rig.logged("serving")
    return inbox / CALLER


async def _watched(rig: Rig) -> Path:
    (folder := rig.folder / "scans").mkdir()
    await rig.start(
        PEER, "watch", folder, RECEIVER, "bench.store", "--delete", "--settle", 0, "--config", rig.network.caller
    )
    await rig.logged("watching")
    return folder


async def stored(rig: Rig, size: int, count: int, way: str) -> int:
    """Files reach `serve --store` from the `library`, from the `shell`, or by `watch`."""
    inbox, content, file = await rig.once(_inbox), await rig.once(new_content, size), await rig.once(new_file, size)
    names = [f"{uuid.uuid4()}.pdf" for _ in range(count)]

    async def send(name: str) -> None:
        if way == "library":
            await (await rig.once(new_client)).send(RECEIVER, "bench.store", {"name": name}, file=file)
        elif way == "shell":
            words = RECEIVER, "bench.store", json.dumps({"name": name}), "--file", file
            await rig.output(PEER, "send", *words, "--config", rig.network.caller)
        else:
            (draft := rig.folder / name).write_bytes(content)
            draft.rename(await rig.once(_watched) / name)

    await asyncio.gather(*map(send, names))
    for path in (inbox / name for name in names):
        await until(path.exists)
        check(path.read_bytes() == content, "file")
        path.unlink()
    return count


async def _open(rig: Rig, count: int) -> list[str]:
    """Return the keys of new orders that wait at their receiver, which has no worker for them."""
    client, keys = await rig.once(new_client), [f"Auftrag {os.urandom(6).hex()}" for _ in range(count)]
    await asyncio.gather(
        *(client.send(RECEIVER, f"bench.open.{count}", key, key=key, wait="delivered") for key in keys)
    )
    return keys


async def open_orders(rig: Rig, count: int, way: str) -> int:
    """One listing of `count` orders."""
    keys, command = await rig.once(_open, count), f"bench.open.{count}"
    if way == "library":
        listed = [row.key async for row in (await rig.once(new_client)).where(states=["delivered"], command=command)]
    else:
        text = await rig.output(PEER, "where", "--state", "open", "--command", command, "--config", rig.network.caller)
        listed = [key for key in keys if key in text]
    check(sorted(listed) == sorted(keys), "rows")
    return 1


async def cancelled(rig: Rig, count: int, way: str):
    """Prepare the cancellation of `count` delivered orders by their keys; in order, unless `way` is `plain`."""
    keys, client = await _open(rig, count), await rig.once(new_client)

    async def cancel(key: str) -> None:
        if way == "shell":
            words = "cancel", "--site", RECEIVER, "--key", key, "--in-order", "--json"
            check("removed" in await rig.output(PEER, *words, "--config", rig.network.caller), "outcome")
        else:
            results = await client.cancel(key=key, sites=[RECEIVER], in_order=way != "plain", timeout_s=120)
            check([one.outcome for one in results] == ["removed"], f"outcome {results}")

    async def run() -> int:
        await asyncio.gather(*map(cancel, keys))
        return count

    return run


async def sent(rig: Rig, count: int):
    """Prepare the baseline of `cancelled`."""
    await rig.once(new_client)

    async def run() -> int:
        return len(await _open(rig, count))

    return run
