"""A power cut just after a receipt. A copy of a mounted ext4 image has only what has reached the device."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rmb_peer.durable import keys
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.sdk import Client
from rmb_peer.store.library import open_redis
from tests.support.embedded_site import embedded_site
from tests.support.programs import Site, network, new_secret

pytestmark = pytest.mark.slow

COUNT = 20


def run(*words: object) -> None:
    subprocess.run(list(map(str, words)), check=True, capture_output=True)


@contextmanager
def mounted(image: Path) -> Iterator[Path]:
    folder = image.with_suffix("")
    folder.mkdir(exist_ok=True)
    run("mount", "-o", "loop,commit=600", image, folder)
    try:
        yield folder / "data"
    finally:
        run("umount", "--lazy", folder)


@pytest.fixture
def image(tmp_path: Path) -> Path:
    path = tmp_path / "disk.img"
    try:
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", path, "64M")
        with mounted(path):
            return path
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("needs mkfs.ext4, and the right to mount an image")


async def send_and_cut(sender: Site, twin: int, stage: str, image: Path, redis_pid: int) -> None:
    async with Client(sender.store.url) as client:
        await asyncio.gather(*(client.send(twin, "order", number, wait=stage) for number in range(COUNT)))
        os.kill(redis_pid, signal.SIGSTOP)
        try:
            run("cp", image, image.with_stem(stage))
        finally:
            os.kill(redis_pid, signal.SIGCONT)


async def read_after_cut(image: Path, *command: str) -> int:
    with mounted(image) as data:
        server = await EmbeddedValkey.start(data)
        try:
            async with open_redis(server.url) as redis:
                return await redis.execute_command(*command)
        finally:
            await server.stop()


async def test_accepted_and_acknowledged_messages_survive(tmp_path: Path, image: Path) -> None:
    with mounted(image) as data:
        async with network(tmp_path, ()) as net, embedded_site(data, net.relay.url, new_secret()) as shop:
            (office,) = net.sites
            redis_pid = (await shop.redis.info("server"))["process_id"]
            await send_and_cut(office, shop.twin, "delivered", image, redis_pid)
            await shop.redis.bgrewriteaof()  # later writes go to another file
            await office.gateway.stop()
            await send_and_cut(shop, office.twin, "accepted", image, redis_pid)
    delivered = await read_after_cut(image.with_stem("delivered"), "LLEN", "msgbus.order")
    accepted = await read_after_cut(image.with_stem("accepted"), "ZCARD", keys.DEADLINES)
    assert (delivered, accepted) == (COUNT, COUNT)
