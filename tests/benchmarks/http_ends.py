"""The services of the HTTP benchmark, each a process of its own.

python -m tests.benchmarks.http_ends web PORT          an aiohttp server: /small, and /large/MIB
python -m tests.benchmarks.http_ends plain REDIS_URL   an SDK service for the command `plain`
"""

import logging
import random
import sys

from aiohttp import web

from rmb_peer.runtime.logs import event, get_logger, setup_logging
from rmb_peer.runtime.processes.server import event_loop_factory
from rmb_peer.sdk.handling import Request
from rmb_peer.sdk.service import Service

SMALL = b"x" * 100
BLOCK = random.Random(0).randbytes(2**20)


def block(number: int) -> bytes:
    """One MiB of the large body. Its number reveals a block that is missing, repeated or out of order."""
    return number.to_bytes(8) + BLOCK[8:]


async def _small(_: web.Request) -> web.Response:
    return web.Response(body=SMALL)


async def _large(request: web.Request) -> web.StreamResponse:
    count = int(request.match_info["mib"])
    response = web.StreamResponse(headers={"Content-Length": str(count * len(BLOCK))})
    await response.prepare(request)
    for number in range(count):
        await response.write(block(number))
    return response


async def _plain(_: Request) -> bytes:
    return SMALL


def _ready(*_: object) -> None:
    event(get_logger("benchmark"), logging.INFO, "serving")


def main(role: str, where: str) -> None:
    setup_logging(0, "json")
    if role == "web":
        app = web.Application()
        app.add_routes([web.get("/small", _small), web.get("/large/{mib}", _large)])
        new_loop = event_loop_factory()
        web.run_app(app, host="127.0.0.1", port=int(where), print=_ready, access_log=None, loop=new_loop and new_loop())
    else:
        service = Service(where)
        service.add("plain", _plain, concurrency=32)
        service.run(_ready)


if __name__ == "__main__":
    main(*sys.argv[1:])
