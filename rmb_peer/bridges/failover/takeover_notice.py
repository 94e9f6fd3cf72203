"""The notice by which a publishing bridge tells its subscribers that it has taken over from another process.

The subscribers' long polls were lost with that process. Without the notice they find out only when a poll is overdue.
"""

import asyncio
from collections import defaultdict
from contextlib import suppress

from rmb_peer.bridges.messages.subscriber import Ask
from rmb_peer.bridges.state.positions import Positions
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.errors import OtherError, RmbError
from rmb_peer.store.library import AWAY

TAKEOVER = "bridge.takeover"
"""The notice's command. Request and response are empty."""

READERS = "readers"
"""Name under which the ids of recent subscribers are saved with the positions."""

READERS_MAX = 1024
TIMEOUT_S = 10.0
RETRY_S = 1.0


class OpenRequests:
    """A sender of requests to other bridges, which can fail all open requests to one of them."""

    def __init__(self, ask: Ask) -> None:
        """Send the requests through `ask`."""
        self._ask = ask
        self._open: defaultdict[int, set[asyncio.Timeout]] = defaultdict(set)

    async def ask(self, peer: int, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request and return its response.

        Raises:
            RmbError: the request failed, or `abandon` was called.
        """
        timeout = asyncio.timeout(None)
        try:
            async with timeout:
                self._open[peer].add(timeout)
                return await self._ask(peer, command, payload, timeout_s)
        except TimeoutError:
            if timeout.expired():
                raise OtherError(f"a standby bridge of {peer_name(peer)} has taken over") from None
            raise
        finally:
            self._open[peer].discard(timeout)

    def abandon(self, peer: int) -> None:
        """Fail the open requests to `peer`, so that their senders repeat them."""
        for timeout in self._open.pop(peer, ()):
            timeout.reschedule(0)


class RecentReaders:
    """The peers that have read from this bridge most recently, saved for the process that takes over."""

    def __init__(self) -> None:
        self._peers: dict[int, None] = {}
        self._changed = asyncio.Event()

    def add(self, peer: int) -> None:
        """Record that a request of `peer` has succeeded."""
        if self._peers.pop(peer, True):
            self._changed.set()
        self._peers[peer] = None
        if len(self._peers) > READERS_MAX:
            del self._peers[next(iter(self._peers))]

    async def run(self, positions: Positions, ask: Ask, tasks: asyncio.TaskGroup) -> None:
        """Send the notice to the saved peers, then save each change of them until cancelled."""
        saved = None
        while True:
            try:
                if saved is None:
                    saved = [int(word) for word in (await positions.load(READERS) or "").split() if word.isdecimal()]
                    self._peers = dict.fromkeys(saved) | self._peers
                    for peer in saved:
                        tasks.create_task(_notify(ask, peer))
                await self._changed.wait()
                self._changed.clear()
                await positions.save(READERS, " ".join(map(str, list(self._peers)[-READERS_MAX:])))
            except (*AWAY, OtherError):  # the status shows that positions cannot be saved
                self._changed.set()
                await asyncio.sleep(RETRY_S)


async def _notify(ask: Ask, peer: int) -> None:
    with suppress(RmbError, TimeoutError):  # the peer is offline, and recovers by itself
        await ask(peer, TAKEOVER, b"", TIMEOUT_S)
