"""Connections between sites, through `rmb-peer forward` or `proxy`, and `rmb-peer serve`.

    python -m tests.benchmarks.tcp_connections cost [--rounds 3] [--mib 256]
    python -m tests.benchmarks.tcp_connections memory [--connections 1000] [--mib 5120]
    python -m tests.benchmarks.tcp_connections link ocean [--rounds 3]

cost    processor time per GiB of a download, in alternating rounds: through three nginx hops with TLS between them,
        `ssh -L`, and rmb-peer as TCP, as HTTP, and as TCP through a relay with TLS. Payloads are always encrypted end
        to end. The client and the server are not counted.
memory  each process's peak (VmHWM) after an upload and many connections. As TCP, these each echo 64 KiB at once; as
        HTTP, they are downloads whose clients do not read.
link    over an emulated link (needs root), with plain TCP, rmb-peer and `ssh -L`: a download including the opening of
        its connection, and the echo of one byte, alone and beside a download.
"""

import argparse
import asyncio
import json
import os
import re
import socket
import threading
import time
from contextlib import AsyncExitStack, contextmanager, suppress
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from rmb_peer.runtime.processes.open_files import raise_open_files
from tests.benchmarks.machine import cpu_s, peak_resident_bytes
from tests.benchmarks.tunnels import nginx_hops, rmb_peer, ssh_tunnel
from tests.benchmarks.wan.profiles import parse_profile
from tests.benchmarks.wan.sites import require, two_sites

BLOCK = os.urandom(2**18)
GET = b"GET /%d HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
STALL_S = 10
DOWNLOAD_S = 15
"""The size of a download over a link, in seconds at its bandwidth."""


def respond(client):
    """`GET /N` gets N bytes by HTTP, `PUT /N` discards as many, and anything else is echoed."""
    with client, suppress(OSError):
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        data = client.recv(2**16)
        if found := re.match(rb"GET /(\d+)", data):
            client.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: %s\r\n\r\n" % found[1])
            for start in range(0, int(found[1]), len(BLOCK)):
                client.sendall(BLOCK[: int(found[1]) - start])
        elif found := re.match(rb"PUT /(\d+)", data):
            left = int(found[1]) - len(data.partition(b"\r\n\r\n")[2])
            while left and (data := client.recv(min(left, 2**20))):
                left -= len(data)
            client.sendall(b"HTTP/1.0 %d -\r\n\r\n" % (400 if left else 204))
        else:
            while data:
                client.sendall(data)
                data = client.recv(2**16)


def drain(connected):
    buffer = bytearray(2**20)
    return sum(iter(lambda: connected.recv_into(buffer), 0))


@contextmanager
def server(host):
    def accept():
        with suppress(OSError):
            while True:
                threading.Thread(target=respond, args=(listener.accept()[0],), daemon=True).start()

    with socket.create_server((host, 0), backlog=1024) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield listener.getsockname()[1]


def download_s(address, size):
    began_s = time.monotonic()
    with socket.create_connection(address, 120) as client:
        client.sendall(GET % size)
        assert drain(client) > size
    return time.monotonic() - began_s


async def cost(folder, flags):
    async def used_s(port, pids):
        before = {name: cpu_s(pid) for name, pid in pids.items()}
        took_s = await asyncio.to_thread(download_s, ("127.0.0.1", port), flags.mib * 2**20)
        return took_s, {name: (cpu_s(pid) - before[name]) * 1024 / flags.mib for name, pid in pids.items()}

    def summary(name):
        totals = [(sum(one[name][1].values()), sum(one["nginx"][1].values())) for one in rounds]
        return {
            "s_per_gib": round(median(own for own, _ in totals), 1),
            "times_nginx": sorted(round(own / other, 2) for own, other in totals),
            "mib_per_s": round(flags.mib / median(one[name][0] for one in rounds)),
            "processes": {part: round(median(one[name][1][part] for one in rounds), 1) for part in ways[name][1]},
        }

    async with AsyncExitStack() as stack:
        port = stack.enter_context(server("127.0.0.1"))
        ways = {"nginx": stack.enter_context(nginx_hops(folder, port))}
        ways["ssh"] = stack.enter_context(ssh_tunnel(folder, "127.0.0.1", port))
        for name in ("tcp", "http", "tcp+tls"):
            ours = rmb_peer(folder / name, port, http=name == "http", tls="tls" in name)
            ways[name] = await stack.enter_async_context(ours)
        rounds = [{name: await used_s(*way) for name, way in ways.items()} for _ in range(flags.rounds)]
    return {name: summary(name) for name in ways}


def upload(port, mib):
    with socket.create_connection(("127.0.0.1", port), 120) as client:
        client.sendall(b"PUT /%d HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % ((mib * 2**20,) * 2))
        for _ in range(4 * mib):
            client.sendall(BLOCK)
        assert b" 204 " in client.recv(99)


async def echo_on_many(stack, port, count):
    async def echo(reader, writer, data):
        writer.write(data)
        assert await reader.readexactly(len(data)) == data

    ends = [await asyncio.open_connection("127.0.0.1", port) for _ in range(count)]
    for _, writer in ends:
        stack.callback(writer.close)
    for data in (b"x", BLOCK[: 2**16]):
        await asyncio.gather(*(echo(*end, data) for end in ends))


async def stall_many_downloads(stack, port, count):
    for _ in range(count):
        client = stack.enter_context(socket.create_connection(("127.0.0.1", port), 120))
        client.sendall(GET % 2**30)
        assert b" 200 " in await asyncio.to_thread(client.recv, 99)
    await asyncio.sleep(STALL_S)


async def memory(folder, flags):
    raise_open_files()
    peaks = {}
    for name, open_many in (("tcp", echo_on_many), ("http", stall_many_downloads)):
        async with AsyncExitStack() as stack:
            port = stack.enter_context(server("127.0.0.1"))
            own_port, pids = await stack.enter_async_context(rmb_peer(folder / name, port, http=name == "http"))
            await asyncio.to_thread(upload, own_port, flags.mib)
            await open_many(stack, own_port, flags.connections)
            peaks[name] = {part: round(peak_resident_bytes(pid) / 2**20) for part, pid in pids.items()}
    return {"peak_mib": peaks}


def echo_ms(session, count):
    times_s = []
    for _ in range(count):
        began_s = time.monotonic()
        session.sendall(b"x")
        assert session.recv(1) == b"x"
        times_s.append(time.monotonic() - began_s)
    return round(1000 * median(times_s), 1)


def echoes(address, size):
    with socket.create_connection(address, 120) as session:
        figures = {"echo_ms": echo_ms(session, 21)}
        beside = threading.Thread(target=download_s, args=(address, size))
        beside.start()
        time.sleep(DOWNLOAD_S / 3)
        figures["echo_beside_download_ms"] = echo_ms(session, 7)
        beside.join()
    return figures


def link(folder, flags):
    size, config = int(DOWNLOAD_S * flags.link.bytes_per_s), ("--config", "gateway.toml")
    with two_sites(folder, flags.link, 120) as sites:
        sites.slow_down()  # first: for ten seconds, the kernel would size its window by the fast link's round trip
        sites.start_gateways()
        a, b = sites
        a.enter()
        with server(a.address) as port, ssh_tunnel(folder, a.address, port, b.enter) as (ssh_port, _):
            ways = {"plain": (a.address, port), "rmb-peer": ("127.0.0.1", 7001), "ssh": ("127.0.0.1", ssh_port)}
            a.start("serve", "rmb-peer", "serve", "tcp", "--tcp", f"{a.address}:{port}", *config)
            b.start("forward", "rmb-peer", "forward", 7001, a.twin, "tcp", *config)
            b.wait_for_port(7001)
            require("serve", lambda: "serving" in (a.directory / "serve.log").read_text())
            download_s(ways["rmb-peer"], 1)
            rounds = [{name: download_s(way, size) for name, way in ways.items()} for _ in range(flags.rounds)]
            return {
                name: {
                    "download_s": round(median(one[name] for one in rounds), 1),
                    "times_plain": [round(one[name] / one["plain"], 2) for one in rounds],
                    **echoes(way, size),
                }
                for name, way in ways.items()
            }


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=("cost", "memory", "link"))
    parser.add_argument("link", nargs="?", type=parse_profile, default="ocean")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mib", type=int)
    parser.add_argument("--connections", type=int, default=1000)
    flags = parser.parse_args()
    flags.mib = flags.mib or (256 if flags.part == "cost" else 5120)
    with TemporaryDirectory(prefix="rmb-tcp-") as folder:
        if flags.part == "link":
            print(json.dumps(link(Path(folder), flags)))
        else:
            print(json.dumps(asyncio.run((cost if flags.part == "cost" else memory)(Path(folder), flags))))


if __name__ == "__main__":
    main()
