"""TCP through `rmb-peer forward` and `rmb-peer serve --tcp`.

    python -m tests.benchmarks.tcp_connections cost [--rounds 3] [--mib 256]
    python -m tests.benchmarks.tcp_connections memory [--connections 1000] [--mib 5120]
    python -m tests.benchmarks.tcp_connections link ocean [--rounds 3]

cost    processor time per GiB of a download, beside three nginx hops with TLS between them, in alternating rounds.
        The client and the server are not counted. The relay has no TLS; payloads are encrypted end to end.
memory  each process's peak (VmHWM) after an upload, and after many connections have each echoed 64 KiB at once.
link    over an emulated link (needs root): a download beside plain TCP, each with its handshake, and the echo of one
        byte, alone and beside a download.
"""

import argparse
import asyncio
import json
import os
import re
import socket
import subprocess
import threading
import time
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from rmb_peer.runtime.open_files import raise_open_files
from tests.benchmarks.machine import cpu_s, peak_resident_bytes
from tests.benchmarks.wan.profiles import parse_profile
from tests.benchmarks.wan.sites import require, two_sites
from tests.support.certificates import issue
from tests.support.ports import server_port
from tests.support.programs import Program, network, running

BLOCK = os.urandom(2**18)
DOWNLOAD_S = 15
"""The size of a download over a link, in seconds at its bandwidth."""


def respond(client):
    """`GET /N` gets N bytes by HTTP, `U` discards all input and then responds, and anything else is echoed."""
    with client, suppress(OSError):
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        data = client.recv(2**16)
        if found := re.match(rb"GET /(\d+)", data):
            client.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: %s\r\n\r\n" % found[1])
            for start in range(0, int(found[1]), len(BLOCK)):
                client.sendall(BLOCK[: int(found[1]) - start])
        elif data[:1] == b"U":
            client.sendall(b"%d" % (len(data) + drain(client)))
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
        client.sendall(b"GET /%d HTTP/1.0\r\n\r\n" % size)
        assert drain(client) > size
    return time.monotonic() - began_s


@asynccontextmanager
async def tunnel(folder, port):
    """Yield the port of a tunnel to `port`, and its processes."""
    async with AsyncExitStack() as stack:
        net = await stack.enter_async_context(network(folder, (), ()))
        (near, far), own_port = net.sites, server_port()
        serve = Program("rmb_peer", "serve", "tcp", "--tcp", f"127.0.0.1:{port}", "-r", far.store.url)
        forward = Program("rmb_peer", "forward", str(own_port), str(far.twin), "tcp", "-r", near.store.url)
        for program, text in ((serve, "serving"), (forward, "listening")):
            await stack.enter_async_context(running(program))
            await program.event(text)
        pids = {"forward": forward.pid, "near": near.gateway.pid, "relay": net.relay.pid, "far": far.gateway.pid}
        pids["serve"] = serve.pid
        for name, site in (("near Redis", near), ("far Redis", far)):
            pids[name] = (await site.redis.info("server"))["process_id"]
        yield own_port, pids


@contextmanager
def nginx_hops(folder, port):
    """Yield the port of the first hop, and the one process that runs all three."""
    ports, identity = [server_port() for _ in range(3)], issue(1)
    (folder / "both.pem").write_bytes(identity.certificate + identity.key)
    hops = zip(
        (f"{ports[0]}", f"{ports[1]} ssl", f"{ports[2]} ssl"),
        ("https", "https", "http"),
        (*ports[1:], port),
        strict=True,
    )
    servers = "".join(
        f"server {{ listen 127.0.0.1:{own}; location / {{ proxy_pass {scheme}://127.0.0.1:{to}; }} }}"
        for own, scheme, to in hops
    )
    temporary = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "conf").write_text(
        "daemon off; master_process off; pid pid; error_log stderr; events {} http { access_log off; "
        f"proxy_max_temp_file_size 0; ssl_certificate both.pem; ssl_certificate_key both.pem; {temporary} {servers} }}"
    )
    with subprocess.Popen(["nginx", "-p", folder, "-c", "conf"]) as nginx:
        try:
            require("nginx", (folder / "pid").exists)
            yield ports[0], {"nginx": nginx.pid}
        finally:
            nginx.kill()


async def cost(folder, flags):
    async def used_s(port, pids):
        before = {name: cpu_s(pid) for name, pid in pids.items()}
        await asyncio.to_thread(download_s, ("127.0.0.1", port), flags.mib * 2**20)
        return {name: (cpu_s(pid) - before[name]) * 1024 / flags.mib for name, pid in pids.items()}

    with server("127.0.0.1") as port, nginx_hops(folder, port) as hops:
        async with tunnel(folder, port) as ours:
            rounds = [(await used_s(*ours), (await used_s(*hops))["nginx"]) for _ in range(flags.rounds)]
    return {
        "s_per_gib": {name: round(median(own[name] for own, _ in rounds), 2) for name in ours[1]},
        "nginx_s_per_gib": round(median(other for _, other in rounds), 2),
        "ratios": sorted(round(sum(own.values()) / other, 2) for own, other in rounds),
    }


async def memory(folder, flags):
    def upload():
        with socket.create_connection(("127.0.0.1", own_port), 120) as client:
            client.sendall(b"U")
            for _ in range(4 * flags.mib):
                client.sendall(BLOCK)
            client.shutdown(socket.SHUT_WR)
            assert int(client.recv(99)) == 1 + flags.mib * 2**20

    async def echo(reader, writer, data):
        writer.write(data)
        assert await reader.readexactly(len(data)) == data

    raise_open_files()
    with server("127.0.0.1") as port:
        async with tunnel(folder, port) as (own_port, pids):
            await asyncio.to_thread(upload)
            ends = [await asyncio.open_connection("127.0.0.1", own_port) for _ in range(flags.connections)]
            for data in (b"x", BLOCK[: 2**16]):
                await asyncio.gather(*(echo(*end, data) for end in ends))
            for _, writer in ends:
                writer.close()
            return {"peak_mib": {name: round(peak_resident_bytes(pid) / 2**20) for name, pid in pids.items()}}


def link(folder, flags):
    def echo_ms(count):
        times_s = []
        for _ in range(count):
            began_s = time.monotonic()
            session.sendall(b"x")
            assert session.recv(1) == b"x"
            times_s.append(time.monotonic() - began_s)
        return round(1000 * median(times_s), 1)

    size, ours = int(DOWNLOAD_S * flags.link.bytes_per_s), ("127.0.0.1", 7001)
    with two_sites(folder, flags.link, 120) as sites:
        sites.start_gateways()
        with server(_entered(sites.a)) as port:
            theirs, config = (sites.a.address, port), ("--config", "gateway.toml")
            sites.a.start("serve", "rmb-peer", "serve", "tcp", "--tcp", f"{sites.a.address}:{port}", *config)
            sites.b.start("forward", "rmb-peer", "forward", ours[1], sites.a.twin, "tcp", *config)
            sites.b.wait_for_port(ours[1])
            download_s(ours, 1)
            sites.slow_down()
            ratios = sorted(round(download_s(ours, size) / download_s(theirs, size), 2) for _ in range(flags.rounds))
            with socket.create_connection(ours, 120) as session:
                figures = {"download_ratios": ratios, "echo_ms": echo_ms(11)}
                beside = threading.Thread(target=download_s, args=(ours, size))
                beside.start()
                time.sleep(DOWNLOAD_S / 3)
                figures["echo_beside_download_ms"] = echo_ms(7)
                beside.join()
    return figures


def _entered(site):
    site.enter()
    return site.address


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
