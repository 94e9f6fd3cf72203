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

from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed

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


async def _send(url: str, twin: int, key: Signer, targets: list[int], until_s: float) -> int:
    """One stranger; he comes again when he is thrown out."""
    sent = 0
    while time.monotonic() < until_s:
        token = make_token(key, Address(twin), int(time.time()))
        try:
            async with connect(f"{url}/?{token}", compression=None, ping_interval=None) as client:
                # Seconds of backlog keep the relay at its limit; more would only cost processor time here.
                client.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 64 * 1024)
                hearing = asyncio.create_task(_hear(client))
                try:
                    while time.monotonic() < until_s:
                        target = targets[(twin + sent) % len(targets)]
                        session = "" if (7 * twin + sent) % DIRECT_EVERY == 0 else f":{twin}-{sent % INVENTED}"
                        envelope = request(twin, f"{target}{session}", f"{twin}-{sent}", payload=bytes(1000))
                        envelope.expiration = 7 * 24 * 3600
                        async with asyncio.timeout(max(until_s - time.monotonic(), 0.01)):
                            await client.send(envelope.SerializeToString())
                        sent += 1
                finally:
                    hearing.cancel()
                    client.transport.abort()
        except (ConnectionClosed, OSError):  # TimeoutError is one
            await asyncio.sleep(0.1)
    return sent


async def _hear(client: object) -> None:
    async for _ in client:  # type: ignore[attr-defined]
        pass


async def _main(url: str, seconds: str, targets: str, first: str, count: str, key: str) -> None:
    until_s = time.monotonic() + float(seconds)
    keys = {int(first) + number: signer(str(int(key) + number), "ed25519") for number in range(int(count))}
    to = [int(target) for target in targets.split(",")]
    print(sum(await asyncio.gather(*(_send(url, twin, key_of, to, until_s) for twin, key_of in keys.items()))))


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
