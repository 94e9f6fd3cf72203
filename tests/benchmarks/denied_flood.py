"""Measure an allowed caller's rate while a denied twin floods the gateway: `python -m tests.benchmarks.denied_flood`.

The relay has its default limits. Each round measures without and with the flood, which comes from a process of its own
and starts within the measured time. The exit code is 1 if a median ratio is below its target.

Floods of responses and errors have a lower target. The relay reads 5,000 of those a second from a blocked twin, but
only 100 requests, so that nobody can slow a twin by calling and then blocking it (`relay/delivery/blocks.py`).
Rejecting them takes a fifth of a core in the process that also routes the caller's messages.
"""

import argparse
import asyncio
import contextlib
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from websockets.asyncio.client import connect

from rmb_peer.endpoint.drafts import Draft, SharedPayload
from rmb_peer.endpoint.large import DecodedPayload
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.challenge import challenge
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.link.link import Link
from rmb_peer.protocol.link.outcomes import IS_SAFE, Window
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.token import make_token
from rmb_peer.sdk import DirectClient
from tests.support.programs import network, new_secret

TARGET = 0.8
LOWER_TARGETS = {"responses": 0.7, "errors": 0.7}
FLOODS = ("requests", "responses", "errors", "large", "rmb.1", "connections", "compressed")
IN_FLIGHT, FLOOD_S_MAX = 16, 120


async def raw_flood(url, signer, source, victim, kind):
    """Send one signed envelope again and again, as fast as the relay reads."""
    payload = bytes(1024 * 1024 if kind == "large" else 100)
    envelope = Envelope(uid="flood", timestamp=int(time.time()), expiration=300, plain=payload)
    source.write_to(envelope.source)
    envelope.destination.twin = victim
    if kind in ("responses", "errors"):
        getattr(envelope, kind.removesuffix("s")).SetInParent()
    else:
        envelope.request.command = "vm.list"
    envelope.signature = signer.sign(challenge(envelope))
    data, link = envelope.SerializeToString(), Link(Window(4096, 2**26))
    address, offer = f"{url}/?{make_token(signer, source, int(time.time()))}", None if kind == "rmb.1" else ["rmb.2"]
    async with connect(address, subprotocols=offer, compression=None, max_queue=None, ping_interval=None) as socket:
        while offer is None:
            await socket.send(data)
        while True:
            while link.has_room(len(data)):
                link.put(None, data)
            while (frame := link.take_frame()) is not None:
                await socket.send(frame)
            for number, _ in link.received(await socket.recv()).envelopes:
                link.settle(number, IS_SAFE)


async def compressed_flood(client, victim):
    """Keep 500 requests in flight, each 15 MB of zeros and about 1 kB on the wire."""
    payload, shared, slots = DecodedPayload(bytes(15_000_000)), SharedPayload(), asyncio.Semaphore(500)
    while True:
        await slots.acquire()
        envelope = Envelope(uid=os.urandom(16).hex(), expiration=300, request={"command": "vm.list"})
        envelope.destination.twin = victim
        ended = lambda _: slots.release()  # noqa: E731
        client._endpoint.send(Draft(envelope, ended, ended, payload, shared=shared, compress=True))


async def flood(url, victim, kind):
    secret = new_secret()
    signer = Identity.from_secret(secret, "sr25519", os.urandom).signer
    async with DirectClient(secret, [url], register=True) as client, asyncio.timeout(FLOOD_S_MAX):
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        if kind == "compressed":
            await compressed_flood(client, victim)
        sources = [Address(client.twin.id, f"s{number}") for number in range(8 if kind == "connections" else 1)]
        await asyncio.gather(*(raw_flood(url, signer, source, victim, kind) for source in sources))


async def rate(client, twin, seconds):
    done, end_s = 0, time.monotonic() + seconds

    async def call():
        nonlocal done
        while time.monotonic() < end_s:
            await client.call(twin, "echo", b"x" * 100, timeout_s=60)
            done += time.monotonic() < end_s

    await asyncio.gather(*(call() for _ in range(IN_FLIGHT)))
    return done / seconds


async def ratio(folder, kind, seconds):
    async with network(folder, ("--allow", "2:*")) as net:
        (home,) = net.sites
        home.serve("echo")
        async with DirectClient(new_secret(), [net.relay.url], register=True) as friend:
            words = ("-m", __spec__.name, "--flood", net.relay.url, str(home.twin), kind)
            pipe = asyncio.subprocess.PIPE
            flooder = await asyncio.create_subprocess_exec(sys.executable, *words, stdin=pipe, stdout=pipe)
            try:
                await flooder.stdout.readline()
                await rate(friend, home.twin, 1)
                quiet = await rate(friend, home.twin, seconds / 2)
                flooder.stdin.write(b"\n")
                flooded = await rate(friend, home.twin, seconds)
                assert flooder.returncode is None, "the flood ended early"
                return flooded / quiet
            finally:
                with contextlib.suppress(ProcessLookupError):
                    flooder.send_signal(signal.SIGKILL)
                await flooder.communicate()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kinds", nargs="+", choices=FLOODS, default=FLOODS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=15, help="of each flood; longer than a block")
    parser.add_argument("--flood", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.flood:
        return asyncio.run(flood(options.flood[0], int(options.flood[1]), options.flood[2]))
    medians = []
    for kind in options.kinds:
        ratios = []
        for _ in range(options.rounds):
            with tempfile.TemporaryDirectory() as name:
                ratios.append(asyncio.run(ratio(Path(name), kind, options.seconds)))
        medians.append(statistics.median(ratios))
        print(f"{kind:12} {medians[-1]:.2f} of the rate ({min(ratios):.2f} to {max(ratios):.2f})", flush=True)
    targets = (LOWER_TARGETS.get(kind, TARGET) for kind in options.kinds)
    return int(any(median < target for median, target in zip(medians, targets, strict=True)))


if __name__ == "__main__":
    sys.exit(main())
