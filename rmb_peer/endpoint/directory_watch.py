"""Keeps a metered site's directory current without idle traffic: its relays announce their digests on the open links.

An announcement changes nothing by itself. The site polls as if it were not metered while a digest differs from its own.
"""

import asyncio
import logging
import time
from collections.abc import Callable

from rmb_peer.protocol.directory.announcements import encode_follow, read_digest
from rmb_peer.registry.network_view import NetworkView
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.client_socket import ClientSocket
from rmb_peer.transport.relay_link import RelayLink
from rmb_peer.transport.relay_pool import RelayPool

LOOK_S = 0.5
"""Minimum seconds between two decisions, which limits the requests that a relay's announcements can cause."""

RESPONSE_S = 2.5
"""Seconds after which a relay that has announced nothing counts as unable to."""

PROBLEM_S = 10.0
"""Seconds of polling after which its reason is reported."""

_LOG = get_logger("registry")


class _Link:
    """One open connection. `digests` has what the relay has announced for each channel that it was asked for."""

    def __init__(self, socket: ClientSocket, on_digest: Callable[[], None]) -> None:
        self.digests: dict[str, int | None] = {}
        self.asked_at_s = 0.0
        self._socket = socket
        self._on_digest = on_digest
        socket.pong_listeners.append(self._on_pong)

    def follow(self, channels: list[str]) -> None:
        if channels != list(self.digests):
            if None not in self.digests.values():
                self.asked_at_s = time.monotonic()
            self.digests = dict.fromkeys(channels)
            self._socket.send_pongs(map(encode_follow, channels))

    def _on_pong(self, payload: bytes) -> None:
        if (announced := read_digest(payload)) is not None and announced[0] in self.digests:
            self.digests[announced[0]] = announced[1]
            self._on_digest()


class DirectoryWatch:
    """Decides when a metered site must poll, and tells `poll_often`."""

    def __init__(self, pool: RelayPool, view: NetworkView, poll_often: Callable[[bool], None]) -> None:
        self._view = view
        self._poll_often = poll_often
        self._links: dict[str, _Link] = {}
        self._is_due = asyncio.Event()
        view.listeners.append(lambda facts: self._is_due.set())
        pool.link_listeners.append(self._on_link)

    def _on_link(self, link: RelayLink) -> None:
        """Take note of a new connection to a relay, or of its end."""
        if link.socket is None:
            self._links.pop(link.url, None)
        else:
            self._links[link.url] = _Link(link.socket, self._is_due.set)
        self._is_due.set()

    async def run(self) -> None:
        """Decide again after each change, until cancelled."""
        since_s: float | None = None
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            now_s = time.monotonic()
            for link in self._links.values():
                link.follow(self._view.channels)
            reason = self._reason_to_poll(now_s)
            self._poll_often(reason is not None)
            since_s = None if reason is None else since_s or now_s
            problems = [reason] if reason and since_s and now_s - since_s >= PROBLEM_S else []
            if problems and problems != self._view.problems:
                event(_LOG, logging.WARNING, "polling the directory on a metered link", reason=": ".join(problems[0]))
            self._view.problems = problems
            if reason or any(now_s - link.asked_at_s < RESPONSE_S for link in self._links.values()):
                self._is_due.set()
            await asyncio.sleep(LOOK_S)

    def _reason_to_poll(self, now_s: float) -> tuple[str, str] | None:
        """Return a text and advice. Without groups, a relay need not announce: it enforces everything else itself."""
        for url, link in self._links.items():
            if any(digest not in (None, self._view.directory.digest(name)) for name, digest in link.digests.items()):
                text = f"This site's directory differs from that of {url}, so group changes may be missing here"
                return text, "check the relays with `rmb-relay status`"
            if self._view.groups and None in link.digests.values() and now_s - link.asked_at_s >= RESPONSE_S:
                text = f"{url} does not announce group changes, so this metered site polls, which costs more traffic"
                return text, "upgrade the relay, and let any proxy pass WebSocket pongs"
        return None
