"""The programs that the rows talk to: `python -m tests.benchmarks.interfaces.programs ROLE ARGUMENT...`."""

import asyncio
import json
import sys
from hashlib import blake2s

from redis import Redis

from rmb_peer.sdk import Service, ServiceError
from tests.support.tcp_proxy import TcpProxy

COMMANDS = 200
ONE_WAY_S = 0.01


def with_digest(data: bytes) -> bytes:
    """One-way messages have no response to compare, so their handler checks them."""
    return data[32:] + blake2s(data[32:]).digest()


async def _echo(request):
    return request.payload


async def _echo_json(request):
    return request.json()


async def _check(request):
    data = request.file.read_bytes() if request.file else request.payload
    if blake2s(data[:-32]).digest() != data[-32:]:
        raise ServiceError(422, "the content has changed")


def service(url: str) -> None:
    served = Service(url)
    for name, handler in (("echo", _echo), ("json", _echo_json), ("check", _check)):
        served.add(f"bench.{name}", handler, concurrency=16)
    served.add("bench.sync", lambda request: request.payload, concurrency=16)
    served.add("bench.one", lambda request: request.payload)
    served.run()


def many_commands(url: str) -> None:
    served = Service(url)
    for number in range(COMMANDS):
        served.add(f"bench.many.{number}", _echo)
    served.run()


def raw_service(url: str) -> None:
    redis = Redis.from_url(url, socket_timeout=None, protocol=2)
    while True:
        entries = [redis.brpop("msgbus.bench.raw")[1], *(redis.rpop("msgbus.bench.raw", 255) or ())]
        jobs = list(map(json.loads, entries))
        responses = ({"ver": 1, "now": 0, "ref": job["ref"], "dst": job["src"], "dat": job["dat"]} for job in jobs)
        redis.lpush(jobs[0]["ret"], *map(json.dumps, responses))


class _DistantLine(TcpProxy):
    """Delays both directions, and does not limit the rate."""

    async def to_server(self, data, connection):
        return await self._pass_later(data, connection.server)

    async def to_client(self, data, connection):
        return await self._pass_later(data, connection.client)

    async def _pass_later(self, data, writer):
        if data:
            asyncio.get_running_loop().call_later(ONE_WAY_S, writer.write, data)
        else:
            await asyncio.sleep(2 * ONE_WAY_S)
        return b""


def line(host: str, port: str, target: str) -> None:
    async def forward():
        async with _DistantLine(int(target), int(port), host=host):
            await asyncio.Event().wait()

    asyncio.run(forward())


def web(port: str) -> None:
    """Respond to a POST with its body."""
    from aiohttp import web

    async def echo(request):
        return web.Response(body=await request.read())

    app = web.Application(client_max_size=2**24)
    app.router.add_post("/", echo)
    web.run_app(app, host="127.0.0.1", port=int(port), access_log=None)


if __name__ == "__main__":
    roles = {role.__name__: role for role in (service, many_commands, raw_service, line, web)}
    roles[sys.argv[1]](*sys.argv[2:])
