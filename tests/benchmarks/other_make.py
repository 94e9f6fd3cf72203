"""A route through the programs `rmb-peer` and `rmb-relay` of another make, or of another release of ours.

They get the flags that the Rust programs have, stores like ours, and twins on a stand-in for tfchain. Every address is
named, because their defaults lead to the public network.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import orjson

from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.signatures import KeyType
from rmb_peer.queues import keys
from tests.benchmarks.end_to_end import Route, programs_at_the_ends
from tests.benchmarks.helper import BenchmarkFailed
from tests.support.chain import data, stand_in_node
from tests.support.gateways import request_json
from tests.support.ports import server_port
from tests.support.programs import new_secret
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S

GATEWAY, RELAY = PROGRAMS = "rmb-peer", "rmb-relay"
LAST_WORDS_CHARS = 500


class _Running(NamedTuple):
    process: asyncio.subprocess.Process
    log: Path


@asynccontextmanager
async def other_route(programs: Path, folder: Path, key_type: KeyType) -> AsyncIterator[Route]:
    """Start a relay and two gateways, and wait until one answers the other; all of it ends with the context.

    Raises:
        BenchmarkFailed: the chain's metadata is missing, a program has ended, or no answer comes.
    """
    if missing := data.why_not():
        raise BenchmarkFailed(missing)
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        chain = await enter(stand_in_node())
        started = [await enter(valkey(folder / name, port=0)) for name in ("near", "far", "relay")]
        stores, clients = zip(*started, strict=True)
        port = server_port()

        async def run(name, store, *flags):
            words = ("--redis", store.url, "--substrate", chain.url, *flags)
            return await enter(_running(programs / name, words, store.folder.with_suffix(".log")))

        secrets = [new_secret(), new_secret()]
        identities = [Identity.from_secret(secret, key_type, os.urandom) for secret in secrets]
        _, far = [chain.put_twin(one.account, relay="localhost", pk=one.public_key).id for one in identities]
        relay = await run(RELAY, stores[2], "--listen", f"127.0.0.1:{port}", "--domain", "localhost")
        flags = ("--relay", f"ws://localhost:{port}", "--key-type", key_type, "--no-update")
        gateways = [
            await run(GATEWAY, store, *flags, "--mnemonic", secret)
            for store, secret in zip(stores[:2], secrets, strict=True)
        ]
        await _answers(clients[0], far, [relay, *gateways])
        pids = {
            "gateways": [gateway.process.pid for gateway in gateways],
            "relay": [relay.process.pid],
            "valkeys": [store.pid for store in stores],
        }
        yield Route(await enter(programs_at_the_ends(stores[0], stores[1], far)), pids, clients[:2])


@asynccontextmanager
async def _running(program: Path, words: tuple[str, ...], log: Path) -> AsyncIterator[_Running]:
    with log.open("wb") as out:
        try:
            process = await asyncio.create_subprocess_exec(
                program,
                *words,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                cwd=log.parent,
                process_group=0,
            )
        except OSError as error:
            raise BenchmarkFailed(f"cannot run {program}: {error.strerror}") from None
    try:
        yield _Running(process, log)
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def _answers(redis, twin: int, running: list[_Running]) -> None:
    """Ask a twin for its version until it answers: makes differ in how they say that they are connected."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + PATIENCE_S
    while loop.time() < until_s:
        for process, log in running:
            if process.returncode is not None:
                last_words = log.read_text(errors="replace")[-LAST_WORDS_CHARS:].strip()
                raise BenchmarkFailed(f"the other make's {log.stem} ended with code {process.returncode}: {last_words}")
        await redis.lpush(keys.LOCAL_REQUESTS, request_json(twin, cmd="rmb.version", ret="is-there"))
        item = await redis.brpop("is-there", timeout=1)
        if item is not None and not orjson.loads(item[1])["err"]:
            return
    raise BenchmarkFailed(f"the other make's gateways did not answer each other within {PATIENCE_S:g} s")
