"""Strangers who send as much as a relay lets them, in one process.

    python -m tests.support.strangers URL SECONDS TARGETS FIRST COUNT KEY

signs in the twins FIRST to FIRST + COUNT - 1, whose keys are `signer(str(KEY))` and the next ones of `hosted_registry`.
It sends to the twins in TARGETS (separated by commas) and to invented sessions of theirs, and says how many messages it
got rid of.
"""

import asyncio
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import suppress

from websockets.asyncio.client import connect
from websockets.frames import Opcode

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.token import make_token
from tests.support.hosted_registry import signer
from tests.support.relay import request

INVENTED = 50
"""Sessions of each target."""

DIRECT_EVERY = 100
"""So many messages go to invented sessions for one to the twin itself: a gateway answers for what it refuses, and must
stay below its own rate, which is that of the strangers."""


TOGETHER = 25
"""Messages in one write. Real strangers have machines of their own; these must leave ours to the relay."""

_NO_MASK = bytes(4)


class _Stranger(asyncio.Protocol):
    """Takes a connection over: answers pings, and throws away all else."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self.transport, self.writable, self._unread = transport, asyncio.Event(), b""
        self.pause_writing, self.resume_writing = self.writable.clear, self.writable.set
        self.writable.set()
        # Seconds of backlog keep the relay at its limit; more would only cost processor time here.
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 64 * 1024)
        transport.set_protocol(self)

    def connection_lost(self, error: Exception | None) -> None:
        self.writable.set()

    def data_received(self, data: bytes) -> None:
        data, at = self._unread + data, 0
        while at + 2 <= len(data):
            start, size = (
                (at + 2, data[at + 1]) if data[at + 1] < 126 else (at + 4, int.from_bytes(data[at + 2 : at + 4]))
            )
            if start + size > len(data):
                break
            if data[at] == 0x80 | Opcode.PING:
                self.transport.write(bytes([0x80 | Opcode.PONG, 0x80 | size]) + _NO_MASK + data[start : start + size])
            at = start + size
        self._unread = data[at:]


def _frames(twin: int, targets: list[int], numbers: range) -> Iterator[bytes]:
    envelope = request(twin, twin, payload=bytes(1000))
    envelope.expiration = 7 * 24 * 3600
    for number in numbers:
        envelope.uid = f"{twin}-{number}"
        envelope.destination.twin = targets[(twin + number) % len(targets)]
        if (7 * twin + number) % DIRECT_EVERY:
            envelope.destination.connection = f"{twin}-{number % INVENTED}"
        else:
            envelope.destination.ClearField("connection")
        data = envelope.SerializeToString()
        yield b"\x82\xfe" + len(data).to_bytes(2) + _NO_MASK + data


async def _send(url: str, twin: int, key: Signer, targets: list[int], until_s: float) -> int:
    """One stranger; he comes again when he is thrown out."""
    sent = 0
    while time.monotonic() < until_s:
        token = make_token(key, Address(twin), int(time.time()))
        with suppress(OSError):  # TimeoutError is one
            stranger = _Stranger((await connect(f"{url}/?{token}", compression=None, ping_interval=None)).transport)
            try:
                async with asyncio.timeout(until_s - time.monotonic()):
                    while await stranger.writable.wait() and not stranger.transport.is_closing():
                        stranger.transport.write(b"".join(_frames(twin, targets, range(sent, sent + TOGETHER))))
                        sent += TOGETHER
                        await asyncio.sleep(0)
            finally:
                stranger.transport.abort()
        await asyncio.sleep(0.1)
    return sent


async def _main(url: str, seconds: str, targets: str, first: str, count: str, key: str) -> None:
    until_s = time.monotonic() + float(seconds)
    keys = {int(first) + number: signer(str(int(key) + number), "ed25519") for number in range(int(count))}
    to = [int(target) for target in targets.split(",")]
    print(sum(await asyncio.gather(*(_send(url, twin, key_of, to, until_s) for twin, key_of in keys.items()))))


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
